//! The page that lists a folder of a download. It has no link to anything above the top of that download.

use std::fmt::Write as _;

use bstr::{BString, ByteSlice as _};
use pinfold_base::size::size_text;

use super::icon::{ICONS, icon};
use super::{Entry, Listing, page};
use crate::escape::{html, url_path};

/// `top` is the name and `url` the path of the top folder. `query` must be part of each link, and may be empty.
pub fn shared_folder_page(top: &str, url: &str, path: &[BString], query: &str, listing: &Listing) -> String {
    let suffix = if query.is_empty() { String::new() } else { format!("?{}", html(query)) };
    let mut folder = html(url);
    let mut body = format!("{ICONS}<nav><a href=\"{folder}{suffix}\">{}</a>", html(top));
    // Writing to a string cannot fail.
    for segment in path {
        let _ = write!(folder, "/{}", html(&url_path(segment)));
        let _ = write!(body, " / <a href=\"{folder}{suffix}\">{}</a>", html(&segment.to_str_lossy()));
    }
    let title = path.last().map_or_else(|| top.to_owned(), BString::to_string);
    let count = listing.entries.len();
    let summary = match (count, listing.is_cut) {
        (_, true) => format!("The first {count} entries. To get all of them, download the folder"),
        (1, false) => "1 entry".to_owned(),
        (_, false) => format!("{count} entries"),
    };
    let archive = if query.is_empty() { "?format=tar".to_owned() } else { format!("{suffix}&amp;format=tar") };
    let _ = writeln!(
        body,
        "</nav>\n<h1>{}</h1>\n<p>{summary} · <a href=\"{folder}{archive}\">Download as TAR</a></p>\n<table>\n\
         <thead><tr><th class=\"icon\"></th><th scope=\"col\">Name</th><th scope=\"col\" class=\"size\">Size</th></tr>\
         </thead>\n<tbody>",
        html(&title)
    );
    for entry in &listing.entries {
        let Entry { name, kind, bytes, .. } = entry;
        let link = format!("{folder}/{}{suffix}", entry.link());
        let _ = writeln!(
            body,
            "<tr><td class=\"icon\">{}</td><td><a href=\"{link}\">{}</a></td><td class=\"size\">{}</td></tr>",
            icon(*kind, &link, *bytes),
            html(&name.to_str_lossy()),
            size_text(*bytes)
        );
    }
    body.push_str("</tbody>\n</table>\n");
    page(&title, &body)
}
