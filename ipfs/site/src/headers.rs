//! The file `_headers` of a website, in the format of Netlify: a path, and below it the headers for this path. This
//! module does no I/O.

use pinfold_base::ids::shorten;

use crate::rule_file::{LineProblem, lines};

pub const FILE_NAME: &str = "_headers";

/// The headers that a site may set. None of them outlasts the site's cached responses, or affects another host.
const ALLOWED: &[(&str, Scope)] = &[
    ("cache-control", Scope::Content),
    ("cdn-cache-control", Scope::Content),
    ("expires", Scope::Content),
    ("content-type", Scope::Content),
    ("pragma", Scope::Content),
    ("content-disposition", Scope::Content),
    ("content-language", Scope::Content),
    ("sourcemap", Scope::Content),
    ("no-vary-search", Scope::Content),
    ("x-content-type-options", Scope::All),
    ("content-security-policy", Scope::All),
    ("content-security-policy-report-only", Scope::All),
    ("access-control-allow-credentials", Scope::All),
    ("access-control-allow-headers", Scope::All),
    ("access-control-allow-methods", Scope::All),
    ("access-control-allow-origin", Scope::All),
    ("access-control-expose-headers", Scope::All),
    ("access-control-max-age", Scope::All),
    ("cross-origin-embedder-policy", Scope::All),
    ("cross-origin-opener-policy", Scope::All),
    ("cross-origin-resource-policy", Scope::All),
    ("x-frame-options", Scope::All),
    ("referrer-policy", Scope::All),
    ("cross-origin-embedder-policy-report-only", Scope::All),
    ("cross-origin-opener-policy-report-only", Scope::All),
    ("timing-allow-origin", Scope::All),
    ("permissions-policy", Scope::All),
    ("feature-policy", Scope::All),
    ("document-policy", Scope::All),
    ("reporting-endpoints", Scope::All),
    ("origin-trial", Scope::All),
    ("x-xss-protection", Scope::All),
    ("x-dns-prefetch-control", Scope::All),
    ("x-download-options", Scope::All),
    ("x-permitted-cross-domain-policies", Scope::All),
    ("x-ua-compatible", Scope::All),
    ("x-robots-tag", Scope::All),
    ("x-clacks-overhead", Scope::All),
    ("server-timing", Scope::All),
    ("link", Scope::All),
    ("onion-location", Scope::All),
    ("speculation-rules", Scope::All),
    ("supports-loading-mode", Scope::All),
    ("vary", Scope::All),
];

/// Maximum number of wildcards and placeholders in a file. It limits the time that a request takes.
const MAX_WILDCARDS: usize = 1000;

/// The responses that get a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only those with the content of the path. The error for a missing script must not be cached for a year.
    Content,
    All,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub name: &'static str,
    pub value: String,
    pub scope: Scope,
}

#[derive(Debug, Default)]
pub struct Headers {
    rules: Vec<Rule>,
    /// The lines that cannot be read.
    pub problems: Vec<LineProblem>,
    /// The lines that can be read, but have no effect.
    pub left_out: Vec<LineProblem>,
    /// The first line that asks for a password, which only Netlify obeys.
    pub password_line: Option<usize>,
}

#[derive(Debug, Default)]
struct Rule {
    /// Empty if the path is left out.
    pattern: Vec<Token>,
    headers: Vec<Header>,
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Text(String),
    /// A placeholder, which matches one segment.
    Segment,
    /// An asterisk, which matches any text.
    Any,
}

impl Headers {
    pub fn parse(text: &str) -> Headers {
        let mut file = Headers::default();
        let mut wildcards = 0;
        for (line, text) in lines(text) {
            if text.starts_with("http://") || text.starts_with("https://") {
                let why = format!("the headers of {:?} are left out, because it is no path", shorten(text));
                file.left_out.push(LineProblem { line, why });
                file.rules.push(Rule::default());
            } else if text.starts_with('/') {
                let mut pattern = parse_pattern(text);
                wildcards += pattern.iter().filter(|token| !matches!(token, Token::Text(_))).count();
                if wildcards > MAX_WILDCARDS {
                    let why = format!("the file has more than {MAX_WILDCARDS} wildcards and placeholders");
                    file.problems.push(LineProblem { line, why });
                    pattern.clear();
                }
                file.rules.push(Rule { pattern, headers: Vec::new() });
            } else if let Err(why) = file.add_header(line, text) {
                file.problems.push(LineProblem { line, why });
            }
        }
        file
    }

    /// Adds a header to the last rule. A header that is repeated gets all its values.
    fn add_header(&mut self, line: usize, text: &str) -> Result<(), String> {
        let (name, value) = text.split_once(':').ok_or("write a path such as /*, or a header as Name: value")?;
        if name.trim().eq_ignore_ascii_case("basic-auth") {
            self.password_line.get_or_insert(line);
            return Ok(());
        }
        let rule = self.rules.last_mut().ok_or("a header needs a path above it, such as /*")?;
        let name = name.trim();
        let value = value.trim().replace('\t', " ");
        if value.is_empty() || value.contains(char::is_control) {
            return Err(format!("the value of {:?} is empty, or has a control character", shorten(name)));
        }
        let Some((name, scope)) = ALLOWED.iter().copied().find(|(allowed, _)| name.eq_ignore_ascii_case(allowed))
        else {
            let why = format!("{} is left out, because a site cannot set this header", shorten(name));
            self.left_out.push(LineProblem { line, why });
            return Ok(());
        };
        match rule.headers.iter_mut().find(|header| header.name == name) {
            Some(header) => header.value.push_str(&format!(", {value}")),
            None => rule.headers.push(Header { name, value, scope }),
        }
        Ok(())
    }

    /// Returns the headers for a page with these unescaped paths. If several rules set one, the last of them counts.
    pub fn of(&self, paths: &[impl AsRef<str>]) -> Vec<&Header> {
        let plain = paths.iter().map(|path| path.as_ref().trim_end_matches('/').to_lowercase());
        let forms: Vec<String> = plain.flat_map(|path| [format!("{path}/"), path]).collect();
        let mut found: Vec<&Header> = Vec::new();
        for rule in self.rules.iter().filter(|rule| forms.iter().any(|path| rule.matches(path))) {
            found.retain(|earlier| rule.headers.iter().all(|header| header.name != earlier.name));
            found.extend(&rule.headers);
        }
        found
    }
}

fn parse_pattern(path: &str) -> Vec<Token> {
    let unescaped = percent_encoding::percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    let mut tokens = Vec::new();
    let mut text = String::new();
    for segment in unescaped.split('/').skip(1) {
        text.push('/');
        if segment.starts_with(':') {
            tokens.extend([Token::Text(std::mem::take(&mut text)), Token::Segment]);
            continue;
        }
        for character in segment.chars() {
            match character {
                '*' => tokens.extend([Token::Text(std::mem::take(&mut text)), Token::Any]),
                _ => text.push(character),
            }
        }
    }
    tokens.push(Token::Text(text));
    tokens
}

impl Rule {
    fn matches(&self, path: &str) -> bool {
        let path = path.as_bytes();
        // All positions in the path up to which the tokens so far can match, in ascending order.
        let mut ends = vec![0];
        for token in &self.pattern {
            let Some(first) = ends.first().copied() else { return false };
            ends = match token {
                Token::Text(text) => {
                    let matching = ends.into_iter().filter(|at| path[*at..].starts_with(text.as_bytes()));
                    matching.map(|at| at + text.len()).collect()
                }
                Token::Segment => {
                    let length = |at: usize| path[at..].iter().take_while(|byte| **byte != b'/').count();
                    ends.into_iter().filter(|at| length(*at) > 0).map(|at| at + length(at)).collect()
                }
                Token::Any => (first..=path.len()).collect(),
            };
        }
        !self.pattern.is_empty() && ends.last() == Some(&path.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(file: &str, path: &str) -> Vec<String> {
        Headers::parse(file).of(&[path]).iter().map(|header| format!("{}: {}", header.name, header.value)).collect()
    }

    #[test]
    fn paths_match_as_on_netlify() {
        let cases: [(&str, &[&str], &[&str]); 7] = [
            ("/*", &["/", "/a/b"], &[]),
            ("/", &["/"], &["/a"]),
            ("/Docs/", &["/docs", "/DOCS/"], &["/docs/a", "/docs2"]),
            ("/assets/*", &["/assets", "/assets/a/b.js"], &["/assets2", "/a/assets/b"]),
            ("/*.js", &["/a.js", "/a.js/b.js"], &["/a.json"]),
            ("/:year/*/x", &["/2026/a/b/x"], &["/2026/x", "/2026/a/xy"]),
            ("/caf%C3%A9", &["/café"], &["/cafe"]),
        ];
        for (pattern, matching, others) in cases {
            let matches = |path: &&str| !headers(&format!("{pattern}\n  Expires: 0"), path).is_empty();
            assert!(matching.iter().all(matches) && !others.iter().any(matches), "{pattern}");
        }
    }

    #[test]
    fn repeated_headers_are_joined_and_later_rules_win() {
        let file = "/*\r\n  Cache-Control: public\r\n  cache-control: max-age=5\r\n  X-Frame-Options: DENY\r\n\
            # comment\n/a\n\tCache-Control: no-store\n";
        assert_eq!(headers(file, "/"), ["cache-control: public, max-age=5", "x-frame-options: DENY"]);
        assert_eq!(headers(file, "/a"), ["x-frame-options: DENY", "cache-control: no-store"]);
    }

    #[test]
    fn other_headers_are_left_out_and_named() {
        let text = "/*\n Set-Cookie: a=b\n Strict-Transport-Security: max-age=9\n Clear-Site-Data: \"*\"\n\
            https://example.com/*\n Expires: 0";
        let file = Headers::parse(text);
        assert!(file.of(&["/"]).is_empty() && file.problems.is_empty());
        assert_eq!(file.left_out.iter().map(|problem| problem.line).collect::<Vec<_>>(), [2, 3, 4, 5]);
        assert!(file.left_out[0].why.starts_with("Set-Cookie is left out"));
    }

    #[test]
    fn unreadable_lines_are_problems() {
        let many = format!("/{}", "*a".repeat(MAX_WILDCARDS + 1));
        for (text, line) in
            [("Expires: 0", 1), ("/a\nExpires", 2), ("/a\nExpires:", 2), ("/a\nExpires: \u{7}", 2), (&many, 1)]
        {
            assert_eq!(Headers::parse(text).problems[0].line, line, "{text}");
        }
    }

    #[test]
    fn headers_that_affect_only_their_response_are_allowed() {
        let lines = ["permissions-policy: camera=()", "x-robots-tag: noindex", "content-language: es", "link: </a>"];
        assert_eq!(headers(&format!("/*\n{}\nX-Accel-Redirect: /a", lines.join("\n")), "/"), lines);
    }
}
