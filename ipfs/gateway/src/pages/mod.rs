//! The HTML pages of the gateway. They need no scripts. This module does no I/O.

mod directory;
mod document;
mod icon;
mod shared_folder;

use super::escape::html;

pub use directory::{Entry, Listing, listing_page};
pub use document::document_page;
pub use icon::EntryKind;
pub use shared_folder::shared_folder_page;

/// Content security policy of generated pages. It is strict, because these pages contain names and texts from untrusted
/// content.
pub const POLICY: &str =
    "default-src 'none'; img-src 'self'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'";

const STYLE: &str = include_str!("style.css");

fn page(title: &str, body: &str) -> String {
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>{}</title>\n\
         <style>\n{STYLE}</style>\n</head>\n<body>\n<main>\n{body}</main>\n</body>\n</html>\n",
        html(title)
    )
}

pub fn error_page(status: http::StatusCode, message: &str) -> String {
    let title = format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or("Error"));
    let body = format!("<h1>{title}</h1>\n<p class=\"message\">{}</p>\n", html(message));
    page(&title, &body)
}

/// The page at `/`.
pub fn home_page() -> String {
    let body = "<h1>IPFS gateway</h1>\n<p>This gateway serves the content that its cluster has pinned.</p>\n\
        <form action=\"/ipfs/\"><label for=\"uri\">CID or path</label>\n\
        <input id=\"uri\" name=\"uri\" placeholder=\"/ipfs/bafy…\" required autofocus> <button>Open</button></form>\n";
    page("IPFS gateway", body)
}
