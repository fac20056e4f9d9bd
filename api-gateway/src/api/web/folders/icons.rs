//! Shows what kind of thing an entry is.

use ipfs_unixfs::content::EntryKind;
use maud::{Html, html};

use crate::operations::Found;

/// The formats that all browsers show. SVG is left out, because the API's port serves it only for saving.
const PICTURES: [&str; 7] = ["avif", "bmp", "gif", "jpeg", "jpg", "png", "webp"];

pub fn is_picture(name: &[u8], found: &Found) -> bool {
    let extension = name.rsplit(|byte| *byte == b'.').next().filter(|end| end.len() < name.len()).unwrap_or_default();
    matches!(found.kind, EntryKind::File { .. })
        && PICTURES.iter().any(|known| extension.eq_ignore_ascii_case(known.as_bytes()))
}

fn drawn(class: &str, outline: &str) -> Html {
    html! { svg class={ "icon " (class) } aria-hidden="true" viewBox="0 0 20 20" { path d=(outline) {} } }
}

pub fn folder_icon() -> Html {
    drawn(
        "folder",
        "M2 5.5A1.5 1.5 0 0 1 3.5 4h4l2 2h7A1.5 1.5 0 0 1 18 7.5v7a1.5 1.5 0 0 1-1.5 1.5h-13A1.5 1.5 0 0 1 2 14.5z",
    )
}

pub fn icon(name: &[u8], found: &Found) -> Html {
    match found.kind {
        EntryKind::Folder => folder_icon(),
        _ if is_picture(name, found) => drawn("picture", "M3 4h14v12H3zM3 14l4.5-5 4 4.5 2-2L17 15M13 7.5h.01"),
        EntryKind::File { .. } | EntryKind::Symlink { .. } | EntryKind::Other => {
            drawn("file", "M5 2.5h6.5L15.5 6.5v11H5zM11.5 2.5v4h4")
        }
    }
}
