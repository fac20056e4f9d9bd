//! The page that shows a dag-json or dag-cbor document.

use std::fmt::Write as _;

use ipld_core::ipld::Ipld;
use pinfold_base::Cid;

use super::super::address::Resource;
use super::super::escape::html;
use super::super::format::Format;
use super::page;

/// Maximum size of the text. Longer documents are cut.
const MAX_BYTES: usize = 1024 * 1024;

pub fn document_page(resource: &Resource, cid: &Cid, format: Format, value: &Ipld) -> String {
    let mut text = String::new();
    write_value(value, 0, resource, &mut text);
    let body = format!(
        "<h1>{}</h1>\n<p>A {} document. <a href=\"?format={}\">Download</a></p>\n\
         <p class=\"ipfs-hash\">{cid}</p>\n<pre>{text}</pre>\n",
        html(&resource.content_path()),
        format.name(),
        format.name(),
    );
    page(&resource.content_path(), &body)
}

/// Writes a value in a form similar to JSON, in which CIDs are links.
fn write_value(value: &Ipld, depth: usize, resource: &Resource, text: &mut String) {
    let quoted = |value: &str| html(&serde_json::Value::from(value).to_string());
    // Writing to a string cannot fail.
    let _ = match value {
        Ipld::Null => write!(text, "null"),
        Ipld::Bool(value) => write!(text, "{value}"),
        Ipld::Integer(value) => write!(text, "{value}"),
        Ipld::Float(value) => write!(text, "{value}"),
        Ipld::String(value) => write!(text, "{}", quoted(value)),
        Ipld::Bytes(value) => write!(text, "<span class=\"muted\">{} bytes</span>", value.len()),
        Ipld::Link(cid) => write!(text, "<a {}>{cid}</a>", resource.link_to(cid, "")),
        Ipld::List(list) => {
            text.push('[');
            for value in list {
                if text.len() > MAX_BYTES {
                    text.push_str("…,");
                    break;
                }
                start_line(text, depth + 1);
                write_value(value, depth + 1, resource, text);
                text.push(',');
            }
            if !list.is_empty() {
                end_list(text, depth);
            }
            write!(text, "]")
        }
        Ipld::Map(map) => {
            text.push('{');
            for (key, value) in map {
                if text.len() > MAX_BYTES {
                    text.push_str("…,");
                    break;
                }
                start_line(text, depth + 1);
                let _ = write!(text, "{}: ", quoted(key));
                write_value(value, depth + 1, resource, text);
                text.push(',');
            }
            if !map.is_empty() {
                end_list(text, depth);
            }
            write!(text, "}}")
        }
    };
}

fn start_line(text: &mut String, depth: usize) {
    text.push('\n');
    text.extend(std::iter::repeat_n("  ", depth));
}

/// Removes the comma after the last value, and starts the line of the closing bracket.
fn end_list(text: &mut String, depth: usize) {
    text.pop();
    start_line(text, depth);
}

#[cfg(test)]
mod tests {
    use ipld_core::ipld;

    use super::super::super::address::{Mount, Namespace};
    use super::*;

    const CID: &str = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";

    fn written(value: &Ipld) -> String {
        let resource = Resource {
            namespace: Namespace::Ipfs,
            root: CID.to_owned(),
            segments: Vec::new(),
            has_slash: true,
            mount: Mount::Path,
        };
        let mut text = String::new();
        write_value(value, 0, &resource, &mut text);
        text
    }

    #[test]
    fn documents_are_shown_with_links_and_escapes() {
        let cid: Cid = CID.parse().unwrap();
        let text = written(&ipld!({"a": [1, null, []], "<b>": cid}));
        let expected = format!(
            "{{\n  &quot;&lt;b&gt;&quot;: <a href=\"/ipfs/{cid}\">{cid}</a>,\n  &quot;a&quot;: [\n    1,\n    null,\n    []\n  ]\n}}"
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn long_documents_are_cut() {
        let long = Ipld::List(vec![Ipld::List(vec![Ipld::Null; 100]); 5000]);
        let text = written(&long);
        assert!(text.len() < MAX_BYTES + 2000 && text.ends_with("…\n]"), "{} bytes", text.len());
    }
}
