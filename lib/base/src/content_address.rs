//! Understands the ways in which people name content: as a CID, a path, an `ipfs://` URL, or the URL of a gateway.

use url::Url;

use crate::ids::{parse_cid, shorten};
use crate::query::{Plus, unescape};
use crate::{Cid, Error, Result};

const NAMESPACES: [&str; 2] = ["ipfs", "ipns"];

/// Converts any address to a path that begins with its namespace, such as `/ipfs/<cid>/a/b` or `/ipns/<name>`. Does not
/// check the CID. No gateway is contacted.
pub fn to_path(text: &str) -> Result<String> {
    // A name at the end of a path may end with a space.
    let text = if text.contains('/') { text.trim_start() } else { text.trim() };
    let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) else {
        return Ok(match text.split_once('/').map(|(first, _)| first) {
            Some("") => text.to_owned(),
            Some(first) if NAMESPACES.contains(&first) => format!("/{text}"),
            // The URL of a gateway, as an address bar shows it.
            Some(first) if first.contains('.') => return to_path(&format!("https://{text}")),
            Some(_) | None => format!("/ipfs/{text}"),
        });
    };

    let rest = rest.split(['?', '#']).next().unwrap_or_default().trim_start_matches('/').trim_end();
    let escaped = match scheme.to_ascii_lowercase().as_str() {
        // Many NFTs have addresses of the form `ipfs://ipfs/<cid>`.
        "ipfs" => Some(format!("/ipfs/{}", rest.strip_prefix("ipfs/").unwrap_or(rest))),
        "ipns" => Some(format!("/ipns/{rest}")),
        "dweb" => Some(format!("/{rest}")),
        "http" | "https" => path_on_gateway(text),
        // A host with a port.
        _ => path_on_gateway(&format!("http://{text}")),
    };
    let escaped = escaped.ok_or_else(|| {
        Error::invalid(format!("{:?} contains neither /ipfs/<cid> nor a host like <cid>.ipfs.…", shorten(text)))
    })?;
    Ok(unescape(&escaped, Plus::IsPlus).map_or_else(|| escaped.clone(), String::from))
}

/// Returns the escaped content path in the URL of a gateway.
fn path_on_gateway(text: &str) -> Option<String> {
    let url = Url::parse(text).ok()?;
    let labels: Vec<&str> = url.host_str()?.split('.').collect();
    let is_content_path = NAMESPACES.iter().any(|namespace| url.path().starts_with(&format!("/{namespace}/")));
    match labels.as_slice() {
        [root, "ipfs", _, ..] if parse_cid(root).is_ok() => Some(format!("/ipfs/{root}{}", url.path())),
        [root, "ipns", _, ..] => Some(format!("/ipns/{}{}", name_of_label(root), url.path())),
        _ => is_content_path.then(|| url.path().to_owned()),
    }
}

/// Restores a DNS name that is written as one label: `en-my--site-org` becomes `en.my-site.org`.
pub fn name_of_label(label: &str) -> String {
    label.split("--").map(|part| part.replace('-', ".")).collect::<Vec<_>>().join("-")
}

/// Content that a person has named.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    Cid(Cid),
    /// A path that has to be resolved: it leads into a DAG, or begins with an IPNS name.
    Path(String),
}

impl Content {
    pub fn parse(text: &str) -> Result<Content> {
        let path = to_path(text)?;
        let Some(rest) = path.strip_prefix("/ipfs/") else {
            let is_known = ["/ipns/", "/ipld/"].iter().any(|start| path.len() > start.len() && path.starts_with(start));
            if !is_known {
                return Err(Error::invalid(format!("{:?} begins with neither /ipfs/ nor /ipns/", shorten(text))));
            }
            return Ok(Content::Path(path));
        };
        let (root, below) = rest.split_once('/').unwrap_or((rest, ""));
        match parse_cid(root.trim_end()) {
            Ok(cid) if below.trim_end().bytes().all(|byte| byte == b'/') => Ok(Content::Cid(cid)),
            Ok(_) => Ok(Content::Path(path)),
            // A CID in base64 can contain slashes.
            Err(error) => parse_cid(rest).map(Content::Cid).map_err(|_| error),
        }
    }
}

/// Parses an address that must name a CID without a path.
pub fn to_cid(text: &str) -> Result<Cid> {
    match Content::parse(text)? {
        Content::Cid(cid) => Ok(cid),
        Content::Path(path) => Err(Error::invalid(format!("{:?} is a path, but a CID is needed", shorten(&path)))),
    }
}

/// Returns the CID of the same block in the other CID version, if there is one. The two are different pins.
pub fn other_version(cid: &Cid) -> Option<Cid> {
    match cid.version() {
        cid::Version::V0 => cid.into_v1().ok(),
        cid::Version::V1 => Cid::new(cid::Version::V0, cid.codec(), *cid.hash()).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V0: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
    const V1: &str = "bafybeiczsscdsbs7ffqz55asqdf3smv6klcw3gofszvwlyarci47bgf354";

    #[test]
    fn every_address_of_a_cid_is_understood() {
        let forms = [
            " @ ",
            "/ipfs/@/",
            "ipfs/@",
            "ipfs://@",
            "IPFS://ipfs/@",
            "dweb:/ipfs/@",
            "http://localhost:8080/ipfs/@?filename=a.jpg#top",
            "https://gateway.ipfs.example/ipfs/@",
            "gateway.example/ipfs/@",
            "localhost:8080/ipfs/@",
        ];
        for form in forms {
            assert_eq!(to_cid(&form.replace('@', V0)).unwrap().to_string(), V0, "{form}");
        }
        assert_eq!(to_cid(&format!("http://{V1}.ipfs.localhost:8080/")).unwrap().to_string(), V1);
    }

    #[test]
    fn paths_are_unescaped_only_in_urls() {
        let path = |text: &str| match Content::parse(&text.replace('@', V1)).unwrap() {
            Content::Path(path) => path.replace(V1, "@"),
            Content::Cid(cid) => panic!("{cid}"),
        };
        assert_eq!(path("https://@.ipfs.gateway.example/a%20b/c+d?x=1"), "/ipfs/@/a b/c+d");
        assert_eq!(path("@/a%20b:c? "), "/ipfs/@/a%20b:c? ");
        assert_eq!(path("ipns://docs.example/a"), "/ipns/docs.example/a");
        assert_eq!(path("https://en-my--site-org.ipns.gateway.example/"), "/ipns/en.my-site.org/");
        for text in ["https://example.com/photo.jpg", "photo.jpg", "/ipfs/", "/etc/passwd", "", "ipfs://x"] {
            assert!(Content::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_dag_pb_with_sha2_has_two_versions() {
        let other = |text| other_version(&parse_cid(text).unwrap()).map(|cid| cid.to_string());
        assert_eq!((other(V0).as_deref(), other(V1).as_deref()), (Some(V1), Some(V0)));
        assert_eq!(other("bafkreifzjut3te2nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e"), None);
    }
}
