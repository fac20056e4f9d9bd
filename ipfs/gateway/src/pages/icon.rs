//! The icons of directory entries, and previews of pictures.

use super::super::media_type;

/// Maximum size of a picture that a directory page shows instead of an icon. Browsers load only the visible pictures.
const MAX_PREVIEW_BYTES: u64 = 4_000_000;

/// Kind of a directory entry, which determines its icon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Folder,
    Picture,
    Video,
    Audio,
    File,
    /// The name of the entry does not reveal its kind.
    Unknown,
}

impl EntryKind {
    pub fn by_name(name: &str) -> EntryKind {
        let media_type = media_type::by_name(name).unwrap_or_default();
        match media_type.split('/').next().unwrap_or_default() {
            "" => EntryKind::Unknown,
            "image" => EntryKind::Picture,
            "video" => EntryKind::Video,
            "audio" => EntryKind::Audio,
            _ => EntryKind::File,
        }
    }

    /// The ID of the icon in [`ICONS`].
    const fn icon(self) -> &'static str {
        match self {
            EntryKind::Folder => "folder",
            EntryKind::Picture => "picture",
            EntryKind::Video => "video",
            EntryKind::Audio => "audio",
            EntryKind::File | EntryKind::Unknown => "file",
        }
    }
}

/// SVG definitions of all icons.
pub const ICONS: &str = "<svg class=\"icons\">\
    <symbol id=\"folder\" viewBox=\"0 0 24 24\"><path d=\"M3 6h6l2 2.5h10V19H3z\"/></symbol>\
    <symbol id=\"file\" viewBox=\"0 0 24 24\"><path d=\"M6 3h8l4 4v14H6zM14 3v4h4\"/></symbol>\
    <symbol id=\"picture\" viewBox=\"0 0 24 24\"><path d=\"M3 5h18v14H3zM3 16l5-5 5 5 3-3 5 5\"/></symbol>\
    <symbol id=\"video\" viewBox=\"0 0 24 24\"><path d=\"M3 5h18v14H3zM10 9v6l5-3z\"/></symbol>\
    <symbol id=\"audio\" viewBox=\"0 0 24 24\"><path d=\"M9 17V6l10-2v11M9 17a2.5 2.5 0 1 1-5 0 2.5 2.5 0 0 1 5 0M19 15a2.5 \
    2.5 0 1 1-5 0 2.5 2.5 0 0 1 5 0\"/></symbol></svg>\n";

/// Returns the HTML of an entry's icon or preview. `url` must be escaped for an attribute.
pub fn icon(kind: EntryKind, url: &str, bytes: u64) -> String {
    if kind == EntryKind::Picture && bytes <= MAX_PREVIEW_BYTES {
        return format!("<img src=\"{url}\" alt=\"\" loading=\"lazy\">");
    }
    format!("<svg><use href=\"#{}\"/></svg>", kind.icon())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_pictures_are_their_own_preview() {
        let kinds = ["a.jpg", "b.webm", "c.mp3", "d.txt", "notes"].map(EntryKind::by_name);
        let expected = [EntryKind::Picture, EntryKind::Video, EntryKind::Audio, EntryKind::File, EntryKind::Unknown];
        assert_eq!(kinds, expected);
        assert!(icon(EntryKind::Picture, "/a.jpg", 1_000).contains("src=\"/a.jpg\""));
        assert!(icon(EntryKind::Picture, "/a.jpg", 50_000_000).contains("#picture"));
        assert!(icon(EntryKind::Video, "/b.webm", 1).contains("#video"));
    }
}
