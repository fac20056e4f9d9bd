//! Paths in addresses and forms. File names may have any bytes, but a form has text, whose line breaks browsers change. So
//! such bytes are escaped once more. Pure functions.

use std::fmt::Write as _;

use ipfs_unixfs::edit::Path;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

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

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn every_name_survives_a_form() {
        let path: Path =
            [&b"50% off"[..], b"line\nbreak", b"\xff\xfe", "für & mehr".as_bytes()].map(Bytes::from).into();
        assert_eq!(path_value(&path), "50%25 off/line%0Abreak/%FF%FE/für & mehr");
        assert_eq!(parse_path(&path_value(&path)), path);
    }
}
