//! Reads the XML of requests. WebDAV needs only the names of its elements.

use axum::body::BodyDataStream;
use futures::TryStreamExt as _;
use http::StatusCode;
use quick_xml::NsReader;
use quick_xml::escape::escape;
use quick_xml::events::Event;
use quick_xml::name::ResolveResult;

use super::respond::{Failure, Result};

pub const DAV: &str = "DAV:";
const MAX_BYTES: usize = 64 * 1024;
/// Maximum number of elements. Each property is repeated for each entry of a folder.
const MAX_ELEMENTS: usize = 256;
const MAX_NAME_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    /// 0 for the outermost one.
    pub depth: usize,
    pub namespace: String,
    pub name: String,
}

impl Element {
    pub fn is_dav(&self, name: &str) -> bool {
        self.namespace == DAV && self.name == name
    }

    /// The element without content.
    pub fn empty(&self) -> String {
        format!(r#"<{} xmlns="{}"/>"#, self.name, escape(&self.namespace))
    }
}

/// Returns the elements in the order of the document, or none for an empty body. The outermost one must be `root`.
pub async fn read(body: &mut BodyDataStream, root: &str) -> Result<Vec<Element>> {
    let mut bytes = Vec::new();
    while let Some(data) = body.try_next().await.map_err(|error| Failure::invalid(format!("read the body: {error}")))? {
        if bytes.len() + data.len() > MAX_BYTES {
            return Err(Failure::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the XML has more than {MAX_BYTES} bytes"),
            ));
        }
        bytes.extend_from_slice(&data);
    }
    let text = pinfold_common::text::decode(&bytes).map_err(|error| Failure::invalid(error.to_string()))?;
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let elements = parse(&text).map_err(|why| Failure::invalid(format!("the XML is invalid: {why}")))?;
    if !elements.first().is_some_and(|first| first.is_dav(root)) {
        return Err(Failure::invalid(format!("the XML must have the element {root}")));
    }
    Ok(elements)
}

fn parse(text: &str) -> Result<Vec<Element>, String> {
    let mut reader = NsReader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut elements = Vec::new();
    let mut depth = 0;
    loop {
        match reader.read_resolved_event().map_err(|error| error.to_string())? {
            (_, Event::Start(_)) if elements.len() == MAX_ELEMENTS => {
                return Err(format!("it has more than {MAX_ELEMENTS} elements"));
            }
            (ResolveResult::Unknown(_), Event::Start(_)) => return Err("a prefix has no namespace".to_owned()),
            (resolved, Event::Start(start)) => {
                let namespace = if let ResolveResult::Bound(bound) = resolved { bound.into_inner() } else { "" };
                let (namespace, name) = (namespace.to_owned(), start.local_name().into_inner().to_owned());
                // Responses repeat the name.
                let is_name = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
                    && name.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter));
                if !is_name || namespace.contains(char::is_control) || namespace.len().max(name.len()) > MAX_NAME_BYTES
                {
                    return Err("an element has an invalid name".to_owned());
                }
                elements.push(Element { depth, namespace, name });
                depth += 1;
            }
            (_, Event::End(_)) => depth = depth.saturating_sub(1),
            (_, Event::DocType(_)) => return Err("it has a DOCTYPE".to_owned()),
            (_, Event::Eof) if depth > 0 => return Err("it ends within an element".to_owned()),
            (_, Event::Eof) => return Ok(elements),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_have_their_namespaces_and_depths() {
        let found = parse(
            r#"<?xml version="1.0"?><D:propfind xmlns:D="DAV:"><D:prop><size xmlns="x:y"/></D:prop></D:propfind>"#,
        );
        let found: Vec<_> = found.unwrap().iter().map(|element| (element.depth, element.empty())).collect();
        let expected = [r#"<propfind xmlns="DAV:"/>"#, r#"<prop xmlns="DAV:"/>"#, r#"<size xmlns="x:y"/>"#];
        assert_eq!(found, Vec::from_iter(expected.map(str::to_owned).into_iter().enumerate()));
    }

    #[test]
    fn broken_and_oversized_documents_are_refused() {
        let many = format!("<a>{}</a>", "<b/>".repeat(MAX_ELEMENTS));
        for text in ["<a>", "<a></b>", "<x:a/>", "<a&b/>", r#"<!DOCTYPE a [<!ENTITY b "c">]><a>&b;</a>"#, &many] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
