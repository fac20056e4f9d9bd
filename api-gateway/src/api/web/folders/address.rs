//! The addresses of the pages of a folder. Pure functions.

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use pinfold_common::Cid;

use crate::api::web::paths::path_value;
use crate::api::web::publishing::page_of;
use crate::api::web::routes::FILES;

const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'/');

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
    fn a_path_is_escaped_twice_in_an_address() {
        assert_eq!(folder_page("photos", &["50% off".into()]), "/ui/names/photos/files?path=50%2525%20off");
    }
}
