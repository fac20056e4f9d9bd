//! Determines the media type of a file from its name or its first bytes. This module does no I/O.

use serde::de::IgnoredAny;

/// Number of bytes from which the media type of a file is determined.
pub const SNIFF_BYTES: usize = 4096;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
/// Beginnings of files that the library `infer` does not know.
const SIGNATURES: [(&[u8], &str); 9] = [
    (b"#EXTM3U", "application/vnd.apple.mpegurl"),
    (b"glTF\x01\0\0\0", "model/gltf-binary"),
    (b"glTF\x02\0\0\0", "model/gltf-binary"),
    (b"WEBVTT\n", "text/vtt"),
    (b"WEBVTT\r", "text/vtt"),
    (b"WEBVTT ", "text/vtt"),
    (b"WEBVTT\t", "text/vtt"),
    (b"\xff\xfe", "text/plain; charset=utf-16le"),
    (b"\xfe\xff", "text/plain; charset=utf-16be"),
];

/// Determines the media type from the extension of a file name.
pub fn by_name(name: &str) -> Option<String> {
    let (_, extension) = name.rsplit_once('.')?;
    let guess = mime_guess::from_ext(extension).first_raw()?;
    // RFC 9239 has replaced this type.
    let guess = if guess == "application/javascript" { "text/javascript" } else { guess };
    // Set no character encoding for HTML, because browsers find it in the file itself.
    let is_text = guess.starts_with("text/") && guess != "text/html";
    Some(if is_text { format!("{guess}; charset=utf-8") } else { guess.to_owned() })
}

/// Determines the media type from the first bytes of a file. `is_whole` says whether these bytes are the whole file.
pub fn by_content(start: &[u8], is_whole: bool) -> &'static str {
    let start = start.get(..SNIFF_BYTES).unwrap_or(start);
    let start = start.strip_prefix(UTF8_MARK).unwrap_or(start);
    if let Some((_, media_type)) = SIGNATURES.iter().find(|(signature, _)| start.starts_with(signature)) {
        return media_type;
    }
    if let Some(kind) = infer::get(start) {
        return match kind.mime_type() {
            "text/xml" if is_svg(start) => "image/svg+xml",
            "text/xml" => "text/xml; charset=utf-8",
            other => other,
        };
    }
    let text = match std::str::from_utf8(start) {
        Ok(text) => text,
        // `start` may end in the middle of a character.
        Err(error) if error.error_len().is_none() && !is_whole => {
            std::str::from_utf8(&start[..error.valid_up_to()]).unwrap_or_default()
        }
        Err(_) => return "application/octet-stream",
    };
    if text.chars().any(|character| character.is_control() && !matches!(character, '\t' | '\n' | '\r' | '\u{c}')) {
        return "application/octet-stream";
    }
    if is_svg(start) {
        return "image/svg+xml";
    }
    if is_json(text, is_whole) { "application/json" } else { "text/plain; charset=utf-8" }
}

fn is_svg(start: &[u8]) -> bool {
    let text = String::from_utf8_lossy(start);
    text.trim_start().starts_with('<') && text.contains("<svg")
}

/// Whether the text is a JSON object or list, or the beginning of one.
fn is_json(text: &str, is_whole: bool) -> bool {
    if !text.trim_start().starts_with(['{', '[']) {
        return false;
    }
    match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => true,
        Err(error) => error.is_eof() && !is_whole,
    }
}

/// Whether a browser runs code in files of this type.
pub fn is_active(media_type: &str) -> bool {
    let essence = media_type.split(';').next().unwrap_or_default().trim();
    essence == "text/html" || essence.ends_with("xml")
}

/// Whether a browser shows files of this type as pages, or lets pages load them as scripts or styles.
pub fn is_code(media_type: &str) -> bool {
    is_active(media_type) || ["script", "text/css", "wasm", "multipart/"].iter().any(|part| media_type.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_recognised_by_name_and_by_content() {
        assert_eq!(by_name("a.b.html").unwrap(), "text/html");
        assert_eq!(by_name("notes.txt").unwrap(), "text/plain; charset=utf-8");
        assert_eq!(by_name("film.mp4").unwrap(), "video/mp4");
        assert_eq!((by_name("README"), by_name("a.unknown-extension")), (None, None));
        let sniff = |text: &str| by_content(text.as_bytes(), true);
        assert_eq!(sniff("{\"a\": 1}"), "application/json");
        assert_eq!(sniff("{\"a\": "), "text/plain; charset=utf-8");
        assert_eq!(by_content(b"{\"a\": ", false), "application/json");
        assert_eq!(sniff("hello\n"), "text/plain; charset=utf-8");
        assert_eq!(sniff("<!DOCTYPE html><p>x"), "text/html");
        assert_eq!(sniff("<?xml version=\"1.0\"?><svg xmlns=\"x\"/>"), "image/svg+xml");
        assert_eq!(sniff("<svg xmlns=\"x\"/>"), "image/svg+xml");
        assert_eq!(by_content(b"\x89PNG\r\n\x1a\n...", false), "image/png");
        assert_eq!(by_content(b"\x00\x01\x02", true), "application/octet-stream");
        assert_eq!(by_content("é".as_bytes().split_at(1).0, false), "text/plain; charset=utf-8");
    }

    /// The types are those that Kubo 0.40.1 sends.
    #[test]
    fn content_has_the_same_type_as_in_kubo() {
        let cases: [(&[u8], &str); 9] = [
            (b"\xef\xbb\xbf<!DOCTYPE html><p>x", "text/html"),
            (b"\xef\xbb\xbf<?xml version=\"1.0\"?><a/>", "text/xml; charset=utf-8"),
            (b"\xef\xbb\xbfhello", "text/plain; charset=utf-8"),
            (b"\xff\xfeh\0i\0", "text/plain; charset=utf-16le"),
            (b"\xfe\xff\0h\0i", "text/plain; charset=utf-16be"),
            (b"#EXTM3U\n#EXT-X-VERSION:3\n", "application/vnd.apple.mpegurl"),
            (b"glTF\x02\0\0\0\x10\0\0\0", "model/gltf-binary"),
            (b"WEBVTT\n\n00:00.000 --> 00:01.000\nhi", "text/vtt"),
            (b"glTF is a format", "text/plain; charset=utf-8"),
        ];
        for (start, media_type) in cases {
            assert_eq!(by_content(start, true), media_type, "{}", start.escape_ascii());
        }
    }

    #[test]
    fn only_types_with_code_are_active() {
        for active in ["text/html", "image/svg+xml", "application/xhtml+xml; charset=utf-8", "text/xml"] {
            assert!(is_active(active), "{active}");
        }
        for passive in ["text/plain; charset=utf-8", "application/pdf", "image/png", "application/json"] {
            assert!(!is_active(passive), "{passive}");
        }
    }
}
