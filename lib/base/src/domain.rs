//! The names of hosts in DNS. One name has many spellings, so everything that compares names uses [`canonical`].

use url::Host;

use crate::ids::shorten;
use crate::{Error, Result};

const MAX_LABEL_BYTES: usize = 63;
const MAX_BYTES: usize = 253;

/// Returns a name in lower case, without a final dot, and with Punycode for letters that ASCII lacks.
pub fn canonical(name: &str) -> String {
    let ascii = match name.is_ascii() {
        true => name.to_ascii_lowercase(),
        false => Host::parse(name).map_or_else(|_| name.to_owned(), |host| host.to_string()),
    };
    ascii.trim_end_matches('.').to_owned()
}

/// Returns the canonical form of a domain. Fails for an IP address, and for a name without a dot.
pub fn parse(text: &str) -> Result<String> {
    let domain = canonical(text.trim());
    let has_top = domain.rsplit_once('.').is_some_and(|(_, top)| top.parse::<u32>().is_err());
    if has_top && domain.len() <= MAX_BYTES && domain.split('.').all(is_label) {
        return Ok(domain);
    }
    Err(Error::invalid(format!("{:?} is not a domain such as www.example.com", shorten(text))))
}

fn is_label(text: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_domain_have_one_form() {
        for (text, domain) in [
            (" WWW.Example.org. ", "www.example.org"),
            ("my_docs.example.org", "my_docs.example.org"),
            ("-a-.example.org", "-a-.example.org"),
            ("Bücher.example.", "xn--bcher-kva.example"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(domain));
        }
        for bad in ["", ".", "localhost", "a..b", "1.2.3.4", "a/b.org", "../a.org", "*.a.org", "a b.org", "a.org:80"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
