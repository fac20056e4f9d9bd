//! The page that lists a directory.

use std::fmt::Write as _;

use bstr::{BString, ByteSlice as _};
use pinfold_base::Cid;
use pinfold_base::size::size_text;

use super::super::address::{Mount, Resource};
use super::super::escape::{html, url_path};
use super::icon::{EntryKind, ICONS, icon};
use super::page;

/// Number of characters at the start and the end of a shortened CID.
const SHORT_CID: usize = 6;

pub struct Entry {
    pub name: BString,
    pub cid: Cid,
    pub kind: EntryKind,
    /// Total size of all blocks below the entry.
    pub bytes: u64,
}

impl Entry {
    /// The escaped end of the link to this entry. Programs such as rclone recognize a folder by its final slash.
    pub(super) fn link(&self) -> String {
        let slash = if self.kind == EntryKind::Folder { "/" } else { "" };
        format!("{}{slash}", html(&url_path(&self.name)))
    }
}

/// The entries to show.
pub struct Listing {
    pub cid: Cid,
    /// Sorted by name.
    pub entries: Vec<Entry>,
    /// Whether the directory has more entries than the page shows.
    pub is_cut: bool,
    /// Whether some entries could not be read, and may be folders although they are shown as files.
    pub is_provisional: bool,
}

pub fn listing_page(resource: &Resource, listing: &Listing) -> String {
    let mut body =
        format!("{ICONS}<nav>Index of {}</nav>\n<h1>{}</h1>\n", breadcrumbs(resource), html(&title(resource)));
    let bytes: u64 = listing.entries.iter().map(|entry| entry.bytes).fold(0, u64::saturating_add);
    let count = listing.entries.len();
    let noun = if count == 1 { "entry" } else { "entries" };
    let summary = if listing.is_cut {
        format!("The first {count} entries. To get all of them, download the folder")
    } else {
        format!("{count} {noun}, {}", size_text(bytes))
    };
    let url = html(&resource.url());
    // For the root of a path, the line "Index of" already contains the CID.
    let cid = listing.cid.to_string();
    let own_cid =
        if cid == resource.root { String::new() } else { format!("<br><span class=\"ipfs-hash\">{cid}</span>") };

    // Writing to a string cannot fail.
    let _ = writeln!(
        body,
        "<p>{summary} · <a href=\"{url}/?format=tar\">Download as TAR</a>{own_cid}</p>\n<table>\n\
         <thead><tr><th class=\"icon\"></th><th scope=\"col\">Name</th><th scope=\"col\" class=\"cid\">CID</th>\
         <th scope=\"col\" class=\"size\">Size</th></tr></thead>\n<tbody>"
    );

    if !resource.segments.is_empty() {
        let _ = writeln!(
            body,
            "<tr><td class=\"icon\">{}</td><td><a href=\"{url}/..\">..</a></td><td class=\"cid muted\">parent</td>\
             <td></td></tr>",
            icon(EntryKind::Folder, "", 0)
        );
    }
    for entry in &listing.entries {
        write_row(&mut body, resource, &url, entry);
    }
    body.push_str("</tbody>\n</table>\n");
    page(&resource.content_path(), &body)
}

/// `folder_url` must be escaped for an attribute.
fn write_row(body: &mut String, resource: &Resource, folder_url: &str, entry: &Entry) {
    let Entry { name, cid, kind, bytes } = entry;
    let link = format!("{folder_url}/{}", entry.link());
    let _ = writeln!(
        body,
        "<tr><td class=\"icon\">{}</td><td><a href=\"{link}\">{}</a></td>\
         <td class=\"cid\"><a class=\"ipfs-hash\" translate=\"no\" {}>{}</a></td><td class=\"size\">{}</td></tr>",
        icon(*kind, &link, *bytes),
        html(&name.to_str_lossy()),
        resource.link_to(cid, &name.to_str_lossy()),
        short(cid),
        size_text(*bytes)
    );
}

/// Returns the name of a directory. The root of a DAG has no name, unless it is a website.
fn title(resource: &Resource) -> String {
    match (resource.segments.last(), &resource.mount) {
        (Some(name), _) => name.to_string(),
        (None, Mount::Website { host }) => host.clone(),
        (None, Mount::Path | Mount::Subdomain { .. }) => "Folder".to_owned(),
    }
}

/// The content path, with a link for each segment. As in Kubo, only the link to the root of a website ends with a
/// slash, because `gateway-conformance` compares the links. For the other links, the gateway redirects to the path with
/// a slash.
fn breadcrumbs(resource: &Resource) -> String {
    let mut link = resource.root_link();
    let root = if let Mount::Website { .. } = resource.mount { format!("{link}/") } else { link.clone() };
    let mut text = format!("/{}/<a href=\"{root}\">{}</a>", resource.namespace.name(), html(&resource.root));
    for segment in &resource.segments {
        let _ = write!(link, "/{}", html(&url_path(segment)));
        let _ = write!(text, "/<a href=\"{link}\">{}</a>", html(&segment.to_str_lossy()));
    }
    text
}

fn short(cid: &Cid) -> String {
    let text = cid.to_string();
    match (text.get(..SHORT_CID), text.get(text.len().saturating_sub(SHORT_CID)..)) {
        (Some(start), Some(end)) => format!("{start}…{end}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::address::Namespace;
    use super::*;

    /// Browsers replace character references such as `&lt` in links too.
    #[test]
    fn names_cannot_change_the_page() {
        let cid: Cid = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG".parse().unwrap();
        let evil = "<script>\"'&lt?#";
        let resource = Resource {
            namespace: Namespace::Ipfs,
            root: cid.to_string(),
            segments: vec![evil.into()],
            has_slash: true,
            mount: Mount::Subdomain { gateway: "localhost".to_owned() },
        };
        let entries = vec![Entry { name: evil.into(), cid, kind: EntryKind::Picture, bytes: 1_500 }];
        let page = listing_page(&resource, &Listing { cid, entries, is_cut: false, is_provisional: false });
        assert!(!page.contains("<script>"), "{page}");
        let name = "%3Cscript%3E%22%27&amp;lt%3F%23";
        for link in [
            format!("<a href=\"/{name}/{name}\">"),
            format!("<img src=\"/{name}/{name}\" "),
            format!("<a href=\"/{name}/?format=tar\">"),
            format!("<a href=\"//localhost/ipfs/{cid}/{name}\">"),
        ] {
            assert!(page.contains(&link), "{link} {page}");
        }
        assert!(page.contains("1.5 kB"), "{page}");
    }

    #[test]
    fn the_link_to_a_folder_named_ipfs_ends_with_a_slash_too() {
        let cid: Cid = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG".parse().unwrap();
        let mount = Mount::Subdomain { gateway: "localhost".to_owned() };
        let root = Resource {
            namespace: Namespace::Ipfs,
            root: cid.to_string(),
            segments: Vec::new(),
            has_slash: true,
            mount,
        };
        let entries = vec![Entry { name: "ipfs".into(), cid, kind: EntryKind::Folder, bytes: 0 }];
        let page = listing_page(&root, &Listing { cid, entries, is_cut: false, is_provisional: false });
        assert!(page.contains("<a href=\"/ipfs/\">ipfs</a>"), "{page}");
    }
}
