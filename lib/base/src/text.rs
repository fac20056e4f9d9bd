//! Reads text files as people save them: with a byte order mark, in UTF-16 or Windows-1252, and with the line ends of
//! any system. Everything that reads a file from a user goes through this module, and gets UTF-8 with `\n`.

use std::io::{self, BufRead, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::files::read_small;

const CHUNK_BYTES: usize = 64 * 1024;
/// Number of bytes from which byte order marks and UTF-16 are recognised.
const START_BYTES: usize = 4;
const BYTE_ORDER_MARK: char = '\u{feff}';
/// Maximum number of consecutive characters outside of ASCII in Windows-1252. Western languages have few of them, while
/// text in the code page of another script consists of little else.
const MAX_WESTERN_RUN: usize = 3;
/// The characters outside of ASCII that Western text has in addition to letters.
const WESTERN_SIGNS: &str = "€„…‘’“”•–—™\u{a0}¡£§©«®°´·»¿×";

/// Decodes a whole file.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    io::read_to_string(Reader::new(bytes))
}

/// Reads and decodes a regular file of at most `max_bytes`. Returns `None` if it does not exist.
pub fn read(path: &Path, max_bytes: u64) -> io::Result<Option<String>> {
    read_small(path, max_bytes)?.map(|bytes| decode(&bytes)).transpose()
}

/// Reads and decodes a whole file, which may also be a pipe.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(Reader::new(std::fs::File::open(path)?))
}

/// Decodes text of any length. Text that cannot be decoded causes an error that names the line.
pub struct Reader<R> {
    input: R,
    /// Bytes that are not decoded yet.
    raw: Vec<u8>,
    is_at_start: bool,
    is_at_end: bool,
    /// `None` as long as all text is ASCII, which the possible encodings have in common.
    decoder: Option<Decoder>,
    text: String,
    /// Number of bytes of `text` that the caller has consumed.
    consumed: usize,
    /// The last decoded character.
    previous: char,
    /// Number of consecutive characters outside of ASCII.
    run: usize,
    line: u64,
    /// Why the input cannot be decoded after the end of `text`.
    problem: Option<String>,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Reader<R> {
        Reader {
            input,
            raw: Vec::new(),
            is_at_start: true,
            is_at_end: false,
            decoder: None,
            text: String::new(),
            consumed: 0,
            previous: '\n',
            run: 0,
            line: 1,
            problem: None,
        }
    }

    /// Whether the text so far is in Windows-1252. Nothing in a file says so, so this is a guess that users should see.
    pub fn is_windows_1252(&self) -> bool {
        self.decoder.as_ref().is_some_and(|decoder| decoder.encoding() == WINDOWS_1252)
    }

    fn receive(&mut self) -> io::Result<()> {
        let start = self.raw.len();
        self.raw.resize(start + CHUNK_BYTES, 0);
        let read = self.input.read(&mut self.raw[start..]);
        self.raw.truncate(start + read.as_ref().map_or(0, |bytes| *bytes));
        self.is_at_end = read? == 0;
        Ok(())
    }

    /// Decodes the bytes whose meaning is known.
    fn decode_received(&mut self) {
        if self.is_at_start && self.raw.len() < START_BYTES && !self.is_at_end {
            return;
        }
        if self.decoder.is_none() {
            let marked = if self.is_at_start { encoding_at_start(&self.raw) } else { None };
            self.is_at_start = false;
            let encoding = marked.or_else(|| encoding_of_bytes(&self.raw, self.is_at_end));
            self.decoder = encoding.map(Encoding::new_decoder_without_bom_handling);
        }

        let Some(decoder) = &mut self.decoder else {
            let ascii = Encoding::ascii_valid_up_to(&self.raw);
            let decoded: String = self.raw.drain(..ascii).map(char::from).collect();
            return self.append(&decoded);
        };
        // One byte becomes at most three.
        let mut decoded = String::with_capacity(3 * (self.raw.len() + START_BYTES));
        let (result, _) = decoder.decode_to_string_without_replacement(&self.raw, &mut decoded, self.is_at_end);
        let name = decoder.encoding().name();
        self.raw.clear();
        self.append(&decoded);
        if result != DecoderResult::InputEmpty {
            self.fail(&format!("not valid {name}, unlike the text before it"));
        }
    }

    fn append(&mut self, decoded: &str) {
        let is_guessed = self.is_windows_1252();
        for character in decoded.chars() {
            self.run = if character.is_ascii() { 0 } else { self.run + 1 };
            if is_guessed && (self.run > MAX_WESTERN_RUN || !is_western(character)) {
                return self.fail("not valid UTF-8, and the encoding is unknown");
            }
            match (std::mem::replace(&mut self.previous, character), character) {
                // Files that have been joined have a byte order mark at the start of each part.
                ('\r', '\n') | ('\r' | '\n', BYTE_ORDER_MARK) => {}
                (_, '\r' | '\n') => {
                    self.text.push('\n');
                    self.line += 1;
                }
                (_, character) => self.text.push(character),
            }
        }
    }

    fn fail(&mut self, why: &str) {
        self.problem.get_or_insert_with(|| format!("line {}: {why}; save the file as UTF-8", self.line));
    }
}

/// Recognises a byte order mark, and UTF-16 without one.
fn encoding_at_start(start: &[u8]) -> Option<&'static Encoding> {
    if let Some((encoding, _)) = Encoding::for_bom(start) {
        return Some(encoding);
    }
    match start {
        [1..=127, 0, 1..=127, 0, ..] => Some(UTF_16LE),
        [0, 1..=127, 0, 1..=127, ..] => Some(UTF_16BE),
        _ => None,
    }
}

/// Decides by the first character outside of ASCII. Returns `None` if there is none, or if it is incomplete.
fn encoding_of_bytes(bytes: &[u8], is_at_end: bool) -> Option<&'static Encoding> {
    let rest = &bytes[Encoding::ascii_valid_up_to(bytes)..];
    match std::str::from_utf8(rest) {
        Ok("") => None,
        Ok(_) => Some(UTF_8),
        Err(error) if error.valid_up_to() > 0 => Some(UTF_8),
        Err(error) if error.error_len().is_some() || is_at_end => Some(WINDOWS_1252),
        Err(_) => None,
    }
}

fn is_western(character: char) -> bool {
    character.is_ascii() || character.is_alphabetic() || WESTERN_SIGNS.contains(character)
}

impl<R: Read> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            if let Some(problem) = &self.problem {
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem.clone()));
            }
            if self.is_at_end {
                break;
            }
            self.text.clear();
            self.consumed = 0;
            self.receive()?;
            self.decode_received();
        }
        Ok(&self.text.as_bytes()[self.consumed..])
    }

    fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(buffer)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "one\nGröße – 5 €\n\nend";

    /// Returns one byte at a time, like a slow pipe.
    struct Slow<'a>(&'a [u8]);

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    #[test]
    fn every_way_to_save_a_file_gives_the_same_text() {
        for end in ["\n", "\r\n", "\r"] {
            let plain = TEXT.replace('\n', end);
            let mut files = vec![WINDOWS_1252.encode(&plain).0.into_owned()];
            for text in [plain.clone(), format!("\u{feff}{plain}")] {
                files.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
                files.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
                files.push(text.into_bytes());
            }
            for file in files {
                assert_eq!(decode(&file).unwrap(), TEXT, "{file:?}");
                assert_eq!(io::read_to_string(Reader::new(Slow(&file))).unwrap(), TEXT, "{file:?}");
            }
        }
        assert_eq!(decode("\u{feff}a\r\n\u{feff}b\r\n".as_bytes()).unwrap(), "a\nb\n");
        assert_eq!(decode(b"caf\xe9").unwrap(), "café");
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn text_in_an_unknown_or_mixed_encoding_is_refused_with_its_line() {
        let russian = encoding_rs::WINDOWS_1251.encode("one\ntwo\nотпуск\n").0;
        let polish = encoding_rs::WINDOWS_1250.encode("one\ntwo\nłódź\n").0;
        let mixed = ["café\n\n".as_bytes(), b"caf\xe9\n"].concat();
        for file in [&russian[..], &polish, &mixed, b"\xff\xfea\0\n\0\n\0b"] {
            let error = decode(file).unwrap_err().to_string();
            assert!(error.starts_with("line 3: not valid UTF-") && error.ends_with("as UTF-8"), "{error}");
        }
    }
}
