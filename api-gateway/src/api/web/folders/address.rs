//! Paths in addresses and forms. File names may have any bytes, but a form has text, whose line breaks browsers change. So
//! such bytes are escaped once more. Pure functions.

use std::fmt::Write as _;

use bytes::Bytes;
use ipfs_unixfs::edit::Path;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use pinfold_common::Cid;

use crate::api::web::downloads::FILES;
use crate::api::web::publishing::page_of;

const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'/');

/// The value of a field that names a path.
pub fn path_value(path: &[impl AsRef<[u8]>]) -> String {
    let mut text = String::new();
    for chunk in bstr::join("/", path).utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter == '%' || letter.is_ascii_control() {
                let _ = write!(text, "%{:02X}", u32::from(letter));
            } else {
                text.push(letter);
            }
        }
        text.extend(percent_encode(chunk.invalid(), NON_ALPHANUMERIC));
    }
    text
}

pub fn parse_path(value: &str) -> Path {
    value
        .split('/')
        .filter(|part| !part.is_empty())
        .map(|part| Vec::from_iter(percent_decode_str(part)).into())
        .collect()
}

pub fn in_url(text: &str) -> String {
    percent_encode(text.as_bytes(), IN_URL).to_string()
}

/// `page` is the last part of an address below that of a name.
pub fn with_path(name: &str, page: &str, path: &[Bytes]) -> String {
    format!("{}/{page}?path={}", page_of(name), in_url(&path_value(path)))
}

/// Shows the entries of a folder, or the details of a file.
pub fn folder_page(name: &str, path: &[Bytes]) -> String {
    with_path(name, "files", path)
}

pub fn version_page(name: &str, path: &[Bytes], number: u64) -> String {
    format!("{}&version={number}", folder_page(name, path))
}

/// Where the bytes of a file are.
pub fn content_url(cid: &Cid, name: &[u8]) -> String {
    format!("{FILES}{cid}/{}", percent_encode(name, IN_URL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_survives_a_form() {
        let path: Path =
            [&b"50% off"[..], b"line\nbreak", b"\xff\xfe", "für & mehr".as_bytes()].map(Bytes::from).into();
        assert_eq!(path_value(&path), "50%25 off/line%0Abreak/%FF%FE/für & mehr");
        assert_eq!(parse_path(&path_value(&path)), path);
        assert_eq!(folder_page("photos", &path[..1]), "/ui/names/photos/files?path=50%2525%20off");
    }
}
