//! Cleans request paths before routing, like IPFS Cluster's router.

/// The result of checking a path.
#[derive(Debug, PartialEq, Eq)]
pub enum Cleaned {
    /// The path can be routed.
    Clean,
    /// Redirect with status 307 to this path, which has no trailing slash.
    Trailing(String),
    /// Redirect with status 301 to this path, in which `//`, `.` and `..` are resolved.
    Moved(String),
}

/// Checks a path. `raw` is the path as the client sent it, and `path` is its unescaped form. Escaped slashes do not
/// separate segments.
pub fn clean(raw: &str, path: &str) -> Cleaned {
    // Avoid allocations for the common case.
    let may_need_cleaning = path.ends_with('/') || raw.contains("//") || path.contains("/.") || !path.starts_with('/');
    if path == "/" || !may_need_cleaning {
        return Cleaned::Clean;
    }
    if let Some(without) = path.strip_suffix('/') {
        // A redirect to a path that begins with `//` would lead to another host, or loop.
        let target =
            if without.starts_with("//") || without.is_empty() { resolve(without) } else { without.to_owned() };
        return Cleaned::Trailing(target);
    }
    let resolved = resolve(path);
    if resolved == path { Cleaned::Clean } else { Cleaned::Moved(resolved) }
}

/// Returns an absolute path without empty, `.` and `..` segments.
pub fn resolve(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            other => segments.push(other),
        }
    }
    format!("/{}", segments.join("/"))
}

/// Escapes a path for a `Location` header.
pub fn escape_path(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' => escaped.push(byte as char),
            b'/' | b'-' | b'_' | b'.' | b'~' | b'$' | b'&' | b'+' | b',' | b':' | b'=' | b'@' => {
                escaped.push(byte as char)
            }
            _ => escaped.push_str(&format!("%{byte:02X}")),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use pinfold_common::query::{Plus, unescape};

    use super::*;

    #[test]
    fn redirects_never_loop_or_lead_to_another_host() {
        let clean = |raw: &str| super::clean(raw, &unescape(raw, Plus::IsPlus).unwrap());
        assert_eq!(clean("/pins/Qm"), Cleaned::Clean);
        assert_eq!(clean("/%2fid%2fx"), Cleaned::Clean);
        assert_eq!(clean("/pins/%2e%2e/id"), Cleaned::Moved("/id".into()));
        assert_eq!(clean("/%2f%2fexample.com/"), Cleaned::Trailing("/example.com".into()));
        assert_eq!(clean("/"), Cleaned::Clean);
        assert_eq!(clean("/id/"), Cleaned::Trailing("/id".into()));
        assert_eq!(clean("//example.com/"), Cleaned::Trailing("/example.com".into()));
        assert_eq!(clean("//"), Cleaned::Trailing("/".into()));
        assert_eq!(clean("/pins//Qm"), Cleaned::Moved("/pins/Qm".into()));
        assert_eq!(clean("//id"), Cleaned::Moved("/id".into()));
        assert_eq!(clean("/a/./../../id"), Cleaned::Moved("/id".into()));
        assert_eq!(escape_path("/pins/a b\u{e9}?"), "/pins/a%20b%C3%A9%3F");
    }
}
