//! The file `_redirects` of a website: rules for paths that do not exist. Paths match, and placeholders are replaced, as
//! in Kubo. For the names of the cluster, wider matches can replace a 404. This module does no I/O.

use std::collections::HashMap;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use pinfold_base::ids::shorten;

use crate::rule_file::{LineProblem, lines};

pub const FILE_NAME: &str = "_redirects";
/// Maximum length of a target. Without this limit, a rule that repeats a placeholder could fill the memory.
const MAX_TARGET_BYTES: usize = 16 * 1024;
const SPLAT: &str = "splat";
/// A longer chain of redirects counts as a loop.
const MAX_REDIRECTS: usize = 8;
/// Characters that would change the meaning of the URL into which a value is put. Browsers read `/\host` as `//host`.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'?').add(b'\\');

/// Whom to follow where Kubo departs from the specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// A path must not repeat a placeholder. A parameter of the request replaces that of the rule.
    Specification,
    /// The last value of a placeholder counts. The target gets both values of a parameter.
    Kubo,
}

/// Which paths a rule matches. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Matching {
    Exact,
    /// `/news/*` matches `/news`.
    EmptySplat,
    /// A rule can have escapes, and `/news*` matches `/newsletter`.
    Netlify,
}

/// What the rules say about a path that does not exist.
#[derive(Debug)]
pub struct Matches {
    pub exact: Option<Action>,
    /// Replaces the 404 to which `exact` leads.
    pub wider: Option<Action>,
    /// Set if the rules lead from `wider` into a loop. Only a page at one of these paths would end that loop.
    pub loop_paths: Option<Vec<String>>,
}

/// What to do with a path that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the content of another path, with this status.
    Serve { path: String, status: u16 },
    /// Send the client to another URL.
    Redirect { to: String, status: u16 },
}

#[derive(Debug)]
pub struct Redirects {
    pub(crate) rules: Vec<Rule>,
    /// The lines that are no rules.
    pub problems: Vec<LineProblem>,
    dialect: Dialect,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub line: usize,
    pub from: Vec<Segment>,
    pub to: String,
    pub status: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Segment {
    Text(String),
    Placeholder(String),
    /// An asterisk at the end, which matches one or more segments.
    Splat,
}

impl Redirects {
    pub fn parse(text: &str, dialect: Dialect) -> Redirects {
        let mut redirects = Redirects { rules: Vec::new(), problems: Vec::new(), dialect };
        for (line, text) in lines(text) {
            match Rule::parse(line, text, dialect) {
                Ok(rule) => redirects.rules.push(rule),
                Err(why) => redirects.problems.push(LineProblem { line, why }),
            }
        }
        redirects
    }

    /// Returns the action of the first rule that matches `path`, which is unescaped.
    pub fn find(&self, path: &str, query: Option<&str>) -> Result<Option<Action>, String> {
        self.first(path, query, Matching::Exact)
    }

    /// Like [`Redirects::find`], with wider matches too. `host` is that of the request.
    pub fn find_widely(
        &self,
        host: &str,
        path: &str,
        query: Option<&str>,
        matching: Matching,
    ) -> Result<Matches, String> {
        let mut matches = Matches { exact: self.find(path, query)?, wider: None, loop_paths: None };
        if is_not_found(matches.exact.as_ref()) {
            matches.wider = self.first(path, query, matching).unwrap_or_default();
        }
        if let Some(Action::Redirect { to, .. }) = &matches.wider {
            matches.loop_paths = self.loop_from(host, to.clone(), matching);
        }
        Ok(matches)
    }

    fn first(&self, path: &str, query: Option<&str>, matching: Matching) -> Result<Option<Action>, String> {
        let path: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        for rule in &self.rules {
            if let Some(values) = rule.values(&path, matching) {
                return rule.action(values, query, self.dialect).map(Some);
            }
        }
        Ok(None)
    }

    /// Returns the paths through which the rules lead from `target`, unless they come to an end.
    fn loop_from(&self, host: &str, mut target: String, matching: Matching) -> Option<Vec<String>> {
        let mut paths = Vec::new();
        for _ in 0..MAX_REDIRECTS {
            let path = path_on(host, &target)?;
            if paths.contains(&path) {
                break;
            }
            let mut next = self.find(&path, None).unwrap_or_default();
            if is_not_found(next.as_ref()) {
                next = self.first(&path, None, matching).unwrap_or_default();
            }
            let Some(Action::Redirect { to, .. }) = next else { return None };
            target = to;
            paths.push(path);
        }
        Some(paths)
    }
}

fn is_not_found(action: Option<&Action>) -> bool {
    matches!(action, None | Some(Action::Serve { status: 404, .. }))
}

/// The unescaped path of a target, without a final slash. `None` if the target is on another host.
fn path_on(host: &str, target: &str) -> Option<String> {
    let mut path = target.split(['?', '#']).next()?;
    if let Some((_, rest)) = path.split_once("//") {
        let (authority, below) = rest.split_once('/').unwrap_or((rest, ""));
        if !authority.split(':').next()?.eq_ignore_ascii_case(host.split(':').next()?) {
            return None;
        }
        path = below;
    }
    Some(clean(&percent_decode_str(path).decode_utf8_lossy()).trim_end_matches('/').to_owned())
}

fn parse_status(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(status @ (200 | 301 | 302 | 303 | 307 | 308 | 404 | 410 | 451)) => Ok(status),
        Err(_) if text.ends_with('!') => Err(format!(
            "unsupported redirect status {:?}: rules apply only to paths that do not exist, so remove the \"!\"",
            shorten(text)
        )),
        Ok(_) | Err(_) => Err(format!("unsupported redirect status {:?}", shorten(text))),
    }
}

fn parse_pattern(from: &str, dialect: Dialect) -> Result<Vec<Segment>, String> {
    let names: Vec<&str> = from.split('/').filter(|segment| !segment.is_empty()).collect();
    let mut segments: Vec<Segment> = Vec::with_capacity(names.len());
    for (at, name) in names.iter().enumerate() {
        let is_last = at + 1 == names.len();
        let segment = if let Some(placeholder) = name.strip_prefix(':') {
            Segment::Placeholder(placeholder.to_owned())
        } else if is_last && *name == "*" {
            Segment::Splat
        } else {
            // An asterisk at the end of a longer name is an ordinary character.
            let checked = if is_last { name.strip_suffix('*').unwrap_or(name) } else { name };
            if checked.contains('*') {
                return Err("an asterisk must be the last segment of a path".to_owned());
            }
            Segment::Text((*name).to_owned())
        };
        let must_be_unique = dialect == Dialect::Specification && matches!(segment, Segment::Placeholder(_));
        if must_be_unique && segments.contains(&segment) {
            return Err(format!("the placeholder {} occurs twice in a path", shorten(name)));
        }
        segments.push(segment);
    }
    Ok(segments)
}

impl Rule {
    fn parse(line: usize, text: &str, dialect: Dialect) -> Result<Rule, String> {
        let fields: Vec<&str> = text.split_whitespace().collect();
        let (from, to, status) = match fields.as_slice() {
            [from, to] => (*from, *to, "301"),
            [from, to, status] => (*from, *to, *status),
            _ => return Err("a rule has the form: from to [status]".to_owned()),
        };
        if !from.starts_with('/') {
            return Err(format!("{:?} does not begin with a slash", shorten(from)));
        }
        let is_url = ["https://", "http://", "ipfs://", "ipns://"].iter().any(|scheme| to.starts_with(scheme));
        if !to.starts_with('/') && !is_url {
            return Err(format!("{:?} is neither a path nor a URL", shorten(to)));
        }
        Ok(Rule { line, from: parse_pattern(from, dialect)?, to: to.to_owned(), status: parse_status(status)? })
    }

    pub fn is_redirect(&self) -> bool {
        (300..400).contains(&self.status)
    }

    /// The path that a rule which is no redirect serves, with its placeholders.
    pub fn served_path(&self) -> Result<&str, String> {
        if !self.to.starts_with('/') {
            return Err(format!("{:?} is a URL, which needs a redirect; a gateway is no proxy", shorten(&self.to)));
        }
        // Scripts on the page can read a query, but it is not part of the name of a file.
        Ok(self.to.split('?').next().unwrap_or_default())
    }

    fn has_splat_in_host(&self) -> bool {
        let host = self.to.split_once("//").and_then(|(_, rest)| rest.split('/').next());
        host.is_some_and(|host| host.contains(":splat"))
    }

    /// Returns the values of the placeholders, or `None` if the rule does not match the path.
    fn values(&self, path: &[&str], matching: Matching) -> Option<HashMap<&str, String>> {
        let mut values: HashMap<&str, String> = HashMap::new();
        let mut splat = String::new();
        let mut rest = path;
        for segment in &self.from {
            if rest.is_empty() && *segment == Segment::Splat && matching != Matching::Exact {
                break;
            }
            let (first, others) = rest.split_first()?;
            match segment {
                Segment::Text(text) if text == first => rest = others,
                Segment::Text(text) if matching == Matching::Netlify => match text.strip_suffix('*') {
                    Some(start) => {
                        let start = percent_decode_str(start).decode_utf8_lossy();
                        let end = first.strip_prefix(start.as_ref())?;
                        // With `/shop* https://shop.example:splat`, a visitor could otherwise choose another host.
                        if !end.is_empty() && self.has_splat_in_host() {
                            return None;
                        }
                        splat = [&[end], others].concat().join("/");
                        rest = &[];
                    }
                    None if percent_decode_str(text).eq(first.bytes()) => rest = others,
                    None => return None,
                },
                Segment::Text(_) => return None,
                Segment::Placeholder(name) => {
                    values.insert(name, (*first).to_owned());
                    rest = others;
                }
                Segment::Splat => splat = std::mem::take(&mut rest).join("/"),
            }
        }
        values.entry(SPLAT).or_insert(splat);
        rest.is_empty().then_some(values)
    }

    fn action(
        &self,
        mut values: HashMap<&str, String>,
        query: Option<&str>,
        dialect: Dialect,
    ) -> Result<Action, String> {
        if !self.is_redirect() {
            return Ok(Action::Serve { path: expand(self.served_path()?, &values)?, status: self.status });
        }
        for value in values.values_mut() {
            *value = utf8_percent_encode(value, ESCAPED).to_string();
        }
        let target = expand(&self.to, &values)?;
        let (target, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
        let (path, own_query) = target.split_once('?').unwrap_or((target, ""));
        let has_host = !self.to.starts_with('/') || self.to.starts_with("//");
        let path = if has_host { path.to_owned() } else { clean(path) };
        let query = merge_queries(own_query, query.unwrap_or_default(), dialect);
        let separator = if query.is_empty() { "" } else { "?" };
        Ok(Action::Redirect { to: format!("{path}{separator}{query}{fragment}"), status: self.status })
    }
}

/// Replaces placeholders such as `:year` by their values, even if letters follow. If several names match, the longest
/// one is used.
fn expand(template: &str, values: &HashMap<&str, String>) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once(':') {
        expanded.push_str(before);
        let matching = values.iter().filter(|(name, _)| !name.is_empty() && after.starts_with(*name));
        let (name, value) = match matching.max_by_key(|(name, _)| name.len()) {
            Some((name, value)) => (*name, value.as_str()),
            None => ("", ":"),
        };
        expanded.push_str(value);
        check_length(&expanded)?;
        rest = &after[name.len()..];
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

/// Resolves `.` and `..`, and removes empty segments. A final slash stays.
fn clean(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    let slash = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    format!("/{}{slash}", segments.join("/"))
}

fn merge_queries(of_rule: &str, of_request: &str, dialect: Dialect) -> String {
    fn name(pair: &str) -> &str {
        pair.split('=').next().unwrap_or_default()
    }
    let is_kept = |pair: &&str| match dialect {
        Dialect::Specification => of_request.split('&').all(|asked| name(asked) != name(pair)),
        Dialect::Kubo => true,
    };
    let pairs = of_rule.split('&').filter(is_kept).chain([of_request]);
    pairs.filter(|pair| !pair.is_empty()).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# comment\r\n/one /one.html\r\n/two /two.html 302\n\n/rewrite /index.html 200\n\
        /posts/:year/:month/:title /articles/:year/:month/:title 301\n/splat/* /moved/:splat 301\n\
        /code/:code https://example.net/?code=:code&a=1 308\n/gone/* /410.html 410\n/* /index.html 200";

    fn find(file: &str, path: &str, query: Option<&str>) -> Result<Option<Action>, String> {
        Redirects::parse(file, Dialect::Specification).find(path, query)
    }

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
        let to = |dialect| Redirects::parse(FILE, dialect).find("/code/x", Some("a=2&b")).unwrap().unwrap();
        assert_eq!(to(Dialect::Specification), redirect("https://example.net/?code=x&a=2&b", 308));
        assert_eq!(to(Dialect::Kubo), redirect("https://example.net/?code=x&a=1&a=2&b", 308));
        assert_eq!(find("/a /?b=1#/c?d", "/a", Some("e")), Ok(Some(redirect("/?b=1&e#/c?d", 301))));
    }

    #[test]
    fn a_value_cannot_lead_to_another_host_or_begin_a_query() {
        assert_eq!(find_in("/old/* /:splat", "/old/\\example.net"), redirect("/%5Cexample.net", 301));
        assert_eq!(find_in("/old/:a /:splat/:a", "/old/example.net"), redirect("/example.net", 301));
        assert_eq!(find_in("/old/* /:splat", "/old/50% é?#"), redirect("/50%25%20%C3%A9%3F%23", 301));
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
            let problems = Redirects::parse(&format!("/c /d\n{bad}"), Dialect::Specification).problems;
            assert!(problems[0].to_string().starts_with("line 2: "), "{bad}");
        }
        assert!(find("/a http://b 200", "/a", None).unwrap_err().contains("needs a redirect"));
    }

    #[test]
    fn a_wider_match_cannot_lead_to_another_host() {
        let rules = Redirects::parse("/shop* https://shop.example:splat", Dialect::Kubo);
        let wider = |path| rules.find_widely("", path, None, Matching::Netlify).unwrap().wider;
        assert_eq!(wider("/shop/a"), Some(redirect("https://shop.example/a", 301)));
        assert_eq!(wider("/shop@other.example"), None);
    }
}
