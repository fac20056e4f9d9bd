//! The lines of the file that lists shared pins: `docs/reference/shared-lists.md`. Contains only pure functions.

use crate::ids::{parse_cid, shorten};
use crate::query::{Plus, unescape};
use crate::{Cid, Error, Result};

pub const HEADER: &str = "pinfold-list 1";
/// A file can repeat a few blocks, and be larger than any disk.
pub const MAX_LIST_BYTES: u64 = 4 << 30;
const DIRECT: &str = "direct";
const NAME: &str = "name=";
const MAX_LINE_BYTES: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub cid: Cid,
    pub size_bytes: u64,
    pub is_direct: bool,
    /// Empty unless the list has the names of its pins.
    pub name: String,
}

impl Entry {
    /// Returns the line with its end. A name that does not fit is shortened.
    pub fn line(&self) -> String {
        let mut line = format!("{} {}", self.cid, self.size_bytes);
        if self.is_direct {
            line.push_str(&format!(" {DIRECT}"));
        }
        if !self.name.is_empty() {
            line.push_str(&format!(" {NAME}"));
        }
        for character in self.name.chars() {
            let mut text = character.to_string();
            if character == '%' || character.is_whitespace() || character.is_control() {
                text = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
            }
            if line.len() + text.len() >= MAX_LINE_BYTES {
                break;
            }
            line.push_str(&text);
        }
        line + "\n"
    }
}

/// A number that depends on all of its input, and is the same in every release.
pub fn hash(parts: &[&[u8]]) -> u64 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        context.update(part);
    }
    context.finish().as_ref().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// Turns the bytes of a list into entries. The list comes from strangers.
#[derive(Default)]
pub struct Reader {
    /// The beginning of the next line.
    line: Vec<u8>,
    number: u64,
}

pub fn not_a_list() -> Error {
    Error::invalid(
        "the content is not a list of pins that this release can read; to keep it as it is, use `ctl pin follow`",
    )
}

impl Reader {
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() + piece.len() > MAX_LINE_BYTES {
                return Err(if self.number == 0 { not_a_list() } else { self.invalid("is too long") });
            }
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                entries.extend(self.parse()?);
                self.line.clear();
                self.number += 1;
            }
        }
        Ok(entries)
    }

    /// Fails if the list ends within a line, because the rest may be missing.
    pub fn finish(self) -> Result<()> {
        if self.number == 0 {
            return Err(not_a_list());
        }
        if !self.line.is_empty() {
            return Err(self.invalid("has no end"));
        }
        Ok(())
    }

    fn parse(&self) -> Result<Option<Entry>> {
        let line = String::from_utf8_lossy(&self.line);
        let line = line.trim_start_matches('\u{feff}').trim();
        if self.number == 0 {
            return if line == HEADER { Ok(None) } else { Err(not_a_list()) };
        }
        let mut words = line.split_whitespace();
        let Some(first) = words.next() else { return Ok(None) };
        let (Ok(cid), Some(Ok(size_bytes))) = (parse_cid(first), words.next().map(str::parse)) else {
            return Err(self.invalid(&format!("is not a CID and a size: {:?}", shorten(line))));
        };
        let name = words.clone().find_map(|word| unescape(word.strip_prefix(NAME)?, Plus::IsPlus));
        let name = name.map(String::from).unwrap_or_default();
        Ok(Some(Entry { cid, size_bytes, is_direct: words.any(|word| word == DIRECT), name }))
    }

    fn invalid(&self, why: &str) -> Error {
        Error::invalid(format!("line {} of the list {why}", self.number + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Entry>> {
        let mut reader = Reader::default();
        let entries: Vec<Vec<Entry>> = bytes.chunks(100).map(|piece| reader.feed(piece)).collect::<Result<_>>()?;
        reader.finish().map(|()| entries.concat())
    }

    #[test]
    fn any_name_stays_one_word_of_its_line() {
        let read_back = |name: &str| {
            let entry =
                Entry { cid: parse_cid("bafkqaaa").unwrap(), size_bytes: 1, is_direct: false, name: name.into() };
            let [found] = read(format!("{HEADER}\n{}", entry.line()).as_bytes()).unwrap().try_into().unwrap();
            assert!(!found.is_direct);
            found.name
        };
        for name in ["", "a direct", "100% Bücher+\u{a0}direct\r\nbafkqaaa 1"] {
            assert_eq!(read_back(name), name);
        }
        assert_eq!(read_back(&" ".repeat(1000)), " ".repeat(335));
    }

    #[test]
    fn other_content_and_damaged_lists_are_refused() {
        for (text, why) in [
            ("", "not a list"),
            ("<html>\n", "not a list"),
            ("pinfold-list 2\n", "not a list"),
            ("pinfold-list 1\nbafkqaaa\n", "line 2"),
            ("pinfold-list 1\nbafkqaaa 0\nbafkqaaa 1", "line 3"),
        ] {
            assert!(read(text.as_bytes()).unwrap_err().message.contains(why), "{text}");
        }
        assert_eq!(read(b"\xef\xbb\xbfpinfold-list 1\r\n\r\nbafkqaaa 0 later-word\r\n").unwrap().len(), 1);
    }
}
