//! Reads the file name in the header `Content-Disposition` of a part. multer knows neither names that are not UTF-8 nor
//! the parameter `filename*`, and would take such a part for a file without a name. Pure functions.

use bstr::ByteSlice as _;
use pinfold_common::query::{Plus, unescape_bytes};

/// The characters that a backslash escapes. Before all others it is an ordinary character, as in Go.
const SPECIAL: &[u8] = b"()<>@,;:\\\"/[]?=";

pub fn file_name(header: &[u8]) -> Option<Vec<u8>> {
    let mut rest = header.split_once_str(";")?.1;
    let mut plain = None;
    while let Some((key, after)) = rest.split_once_str("=") {
        let (value, tail) = value(after.trim_ascii_start());
        let key = key.trim_ascii();
        if key.eq_ignore_ascii_case(b"filename*") {
            // RFC 5987: the encoding, the language, and the escaped name.
            let name = value.splitn_str(3, "'").nth(2).and_then(|name| unescape_bytes(name, Plus::IsPlus));
            if name.is_some() {
                return name;
            }
        } else if key.eq_ignore_ascii_case(b"filename") {
            plain.get_or_insert(value);
        }
        rest = tail.split_once_str(";").map(|(_, next)| next).unwrap_or_default();
    }
    plain
}

/// Returns the value at the start of `text`, and the text after it.
fn value(text: &[u8]) -> (Vec<u8>, &[u8]) {
    let Some(mut rest) = text.strip_prefix(b"\"") else {
        let (token, rest) = text.split_at(text.find_byte(b';').unwrap_or(text.len()));
        return (token.trim_ascii_end().to_vec(), rest);
    };
    let mut value = Vec::new();
    loop {
        match rest {
            [] => return (value, rest),
            [b'"', tail @ ..] => return (value, tail),
            [b'\\', byte, tail @ ..] if SPECIAL.contains(byte) => {
                value.push(*byte);
                rest = tail;
            }
            [byte, tail @ ..] => {
                value.push(*byte);
                rest = tail;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_found_as_clients_write_it() {
        let cases: [(&[u8], &[u8]); 6] = [
            (b"form-data; name=\"file\"; filename=\"caf\xe9;1.txt\"", b"caf\xe9;1.txt"),
            (b"form-data; name=\"filename=x; a\"; FILENAME = plain ", b"plain"),
            (br#"form-data; filename="say \"hi\" \\ C:\tmp""#, br#"say "hi" \ C:\tmp"#),
            (b"form-data; filename=\"=?utf-8?B?w6Q=?=\"; filename*=utf-8''%C3%A4+b", "ä+b".as_bytes()),
            (b"form-data; filename*=broken; filename=\"a\"", b"a"),
            (b"file; filename=\"\"", b""),
        ];
        for (header, name) in cases {
            assert_eq!(file_name(header).as_deref(), Some(name), "{}", header.as_bstr());
        }
        assert_eq!(file_name(b"form-data; name=\"token\""), None);
    }
}
