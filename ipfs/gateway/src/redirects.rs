//! The file `_redirects` of a website: rules for paths that do not exist. This module does no I/O.

use std::collections::HashMap;

use pinfold_base::ids::shorten;

/// Maximum size of the file, as in the specification.
pub const MAX_BYTES: u64 = 64 * 1024;
/// Maximum length of a target. Without this limit, a rule that repeats a placeholder could fill the memory.
const MAX_TARGET_BYTES: usize = 16 * 1024;

/// What to do with a path that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the content of another path, with this status.
    Serve { path: String, status: u16 },
    /// Send the client to another URL.
    Redirect { to: String, status: u16 },
}

/// One line of the file.
#[derive(Debug, PartialEq, Eq)]
struct Rule<'a> {
    from: Vec<Segment<'a>>,
    to: &'a str,
    status: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Segment<'a> {
    Text(&'a str),
    Placeholder(&'a str),
    /// An asterisk at the end, which matches the rest of the path.
    Splat,
}

/// Returns the action of the first rule that matches `path`, which begins with a slash.
pub fn find(file: &str, path: &str, query: Option<&str>) -> Result<Option<Action>, String> {
    let mut rules = Vec::new();
    for (at, line) in file.lines().enumerate() {
        let line = line.trim();
        if !line.is_empty() && !line.starts_with('#') {
            rules.push(parse(line).map_err(|error| format!("line {}: {error}", at + 1))?);
        }
    }
    let path: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    for rule in &rules {
        if let Some(values) = rule.values(&path) {
            return rule.action(&values, query).map(Some);
        }
    }
    Ok(None)
}

fn parse(line: &str) -> Result<Rule<'_>, String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (from, to, status) = match fields.as_slice() {
        [from, to] => (*from, *to, "301"),
        [from, to, status] => (*from, *to, *status),
        _ => return Err("a rule has the form: from to [status]".to_owned()),
    };
    let status = match status.parse() {
        Ok(status @ (200 | 301 | 302 | 303 | 307 | 308 | 404 | 410 | 451)) => status,
        Ok(_) | Err(_) => return Err(format!("unsupported redirect status {:?}", shorten(status))),
    };
    if !from.starts_with('/') {
        return Err(format!("{:?} does not begin with a slash", shorten(from)));
    }
    let is_url = ["https://", "http://", "ipfs://", "ipns://"].iter().any(|scheme| to.starts_with(scheme));
    if !to.starts_with('/') && !is_url {
        return Err(format!("{:?} is neither a path nor a URL", shorten(to)));
    }
    Ok(Rule { from: parse_pattern(from)?, to, status })
}

fn parse_pattern(from: &str) -> Result<Vec<Segment<'_>>, String> {
    let names: Vec<&str> = from.split('/').filter(|segment| !segment.is_empty()).collect();
    let mut segments: Vec<Segment<'_>> = Vec::with_capacity(names.len());
    for (at, name) in names.iter().enumerate() {
        let is_last = at + 1 == names.len();
        let segment = if let Some(placeholder) = name.strip_prefix(':') {
            Segment::Placeholder(placeholder)
        } else if is_last && *name == "*" {
            Segment::Splat
        } else {
            // As in Kubo, an asterisk at the end of a longer name is an ordinary character.
            let checked = if is_last { name.strip_suffix('*').unwrap_or(name) } else { name };
            if checked.contains('*') {
                return Err("an asterisk must be the last segment of a path".to_owned());
            }
            Segment::Text(name)
        };
        if matches!(segment, Segment::Placeholder(_)) && segments.contains(&segment) {
            return Err(format!("the placeholder {} occurs twice in a path", shorten(name)));
        }
        segments.push(segment);
    }
    Ok(segments)
}

impl Rule<'_> {
    /// Returns the values of the placeholders, or `None` if the rule does not match the path.
    fn values(&self, path: &[&str]) -> Option<HashMap<&str, String>> {
        let mut values: HashMap<&str, String> = HashMap::new();
        let mut rest = path;
        for segment in &self.from {
            if *segment == Segment::Splat {
                values.insert("splat", rest.join("/"));
                rest = &[];
                break;
            }
            let (first, others) = rest.split_first()?;
            match segment {
                Segment::Text(text) if text == first => {}
                Segment::Placeholder(name) => {
                    values.insert(name, (*first).to_owned());
                }
                Segment::Text(_) | Segment::Splat => return None,
            }
            rest = others;
        }
        rest.is_empty().then_some(values)
    }

    fn action(&self, values: &HashMap<&str, String>, query: Option<&str>) -> Result<Action, String> {
        let to = expand(self.to, values)?;
        if (300..400).contains(&self.status) {
            return Ok(Action::Redirect { to: add_query(to, query), status: self.status });
        }
        if !to.starts_with('/') {
            return Err(format!("{:?} is a URL, which needs a redirect", shorten(&to)));
        }
        // Scripts on the page can read a query, but it is not part of the name of a file.
        let path = if self.to.contains('?') { to.split('?').next().unwrap_or_default().to_owned() } else { to };
        Ok(Action::Serve { path, status: self.status })
    }
}

/// Replaces placeholders such as `:year` by their values. If several names match, the longest one is used.
fn expand(template: &str, values: &HashMap<&str, String>) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = template;
    while let Some(at) = rest.find(':') {
        check_length(&expanded)?;
        let before = &rest[..at];
        let after = &rest[at + 1..];
        let length = after.find(|character: char| !character.is_alphanumeric() && character != '_');
        let (name, tail) = after.split_at(length.unwrap_or(after.len()));
        expanded.push_str(before);
        match values.get(name) {
            Some(value) => expanded.push_str(value),
            None => {
                expanded.push(':');
                expanded.push_str(name);
            }
        }
        rest = tail;
    }
    expanded.push_str(rest);
    check_length(&expanded)?;
    Ok(expanded)
}

fn check_length(target: &str) -> Result<(), String> {
    if target.len() > MAX_TARGET_BYTES {
        return Err(format!("the target of a rule has more than {MAX_TARGET_BYTES} bytes"));
    }
    Ok(())
}

/// Adds the query of the request to the target of a rule. If a parameter is in both, the value from the request is
/// used.
fn add_query(to: String, query: Option<&str>) -> String {
    let Some(query) = query.filter(|query| !query.is_empty()) else { return to };
    let name = |pair: &str| pair.split('=').next().unwrap_or_default().to_owned();
    let names: Vec<String> = query.split('&').map(name).collect();
    let (path, own) = to.split_once('?').unwrap_or((&to, ""));
    let kept = own.split('&').filter(|pair| !pair.is_empty() && !names.contains(&name(pair)));
    let pairs: Vec<&str> = kept.chain([query]).collect();
    format!("{path}?{}", pairs.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# comment\r\n/one /one.html\r\n/two /two.html 302\n\n/rewrite /index.html 200\n\
        /posts/:year/:month/:title /articles/:year/:month/:title 301\n/splat/* /moved/:splat 301\n\
        /code/:code https://example.net/?code=:code&a=1 308\n/gone/* /410.html 410\n/* /index.html 200";

    fn find_in(file: &str, path: &str) -> Action {
        find(file, path, None).unwrap().unwrap()
    }

    fn redirect(to: &str, status: u16) -> Action {
        Action::Redirect { to: to.to_owned(), status }
    }

    #[test]
    fn the_first_matching_rule_counts() {
        assert_eq!(find_in(FILE, "/one"), redirect("/one.html", 301));
        assert_eq!(find_in(FILE, "/two/"), redirect("/two.html", 302));
        assert_eq!(find_in(FILE, "/posts/2022/01/hello"), redirect("/articles/2022/01/hello", 301));
        assert_eq!(find_in(FILE, "/splat/a/b.html"), redirect("/moved/a/b.html", 301));
        assert_eq!(find_in(FILE, "/gone/x"), Action::Serve { path: "/410.html".to_owned(), status: 410 });
        assert_eq!(find_in(FILE, "/one/more"), Action::Serve { path: "/index.html".to_owned(), status: 200 });
        assert_eq!(find("/a /b", "/c", None), Ok(None));
    }

    #[test]
    fn parameters_of_the_request_are_kept() {
        let to = find(FILE, "/code/x", Some("a=2&b")).unwrap().unwrap();
        assert_eq!(to, redirect("https://example.net/?code=x&a=2&b", 308));
    }

    // guarantees: S11
    #[test]
    fn a_rule_cannot_multiply_the_length_of_a_path() {
        let file = format!("/* /{} 200", ":splat/".repeat(9000));
        let path = format!("/{}", "x".repeat(8000));
        assert!(find(&file, &path, None).unwrap_err().contains("more than 16384 bytes"));
    }

    #[test]
    fn invalid_rules_are_refused() {
        for bad in ["/a", "/a /b 301!", "/a /b 500", "/a /b 301 c", "a /b", "/a b", "/*/a /b", "/:x/:x /b"] {
            assert!(find(bad, "/", None).unwrap_err().starts_with("line 1: "), "{bad}");
        }
        assert!(find("/a http://b 200", "/a", None).unwrap_err().contains("needs a redirect"));
    }
}
