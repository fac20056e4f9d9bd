//! Reads a text file of JSON objects, one object at a time. The objects may follow each other with any white space
//! between them, or be the elements of an array.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde::de::DeserializeOwned;
use serde_json::de::IoRead;
use serde_json::{Deserializer, StreamDeserializer};

use crate::{Error, Result, text};

/// Yields each object with the number of its last line. Errors contain the line number.
pub struct Objects<R: Read, T> {
    objects: StreamDeserializer<'static, IoRead<Elements<R>>, T>,
    position: Arc<Position>,
}

#[derive(Default)]
struct Position {
    lines: AtomicU64,
    object_bytes: AtomicU64,
}

impl<R: Read, T: DeserializeOwned> Objects<R, T> {
    pub fn new(reader: R, max_object_bytes: u64) -> Objects<R, T> {
        let position = Arc::<Position>::default();
        let text = text::Reader::new(reader);
        let elements = Elements { text, position: position.clone(), max_object_bytes, syntax: Syntax::default() };
        Objects { objects: Deserializer::from_reader(elements).into_iter(), position }
    }
}

impl<R: Read, T: DeserializeOwned> Iterator for Objects<R, T> {
    type Item = Result<(u64, T)>;

    fn next(&mut self) -> Option<Result<(u64, T)>> {
        self.position.object_bytes.store(0, Relaxed);
        let object = self.objects.next()?;
        let line = self.position.lines.load(Relaxed) + 1;
        Some(match object {
            Ok(object) => Ok((line, object)),
            Err(error) => Err(with_line_number(&error, line)),
        })
    }
}

/// Converts an error of the JSON parser. `current_line` is used if the error has no line of its own.
fn with_line_number(error: &serde_json::Error, current_line: u64) -> Error {
    let message = error.to_string();
    let text = message.split(" at line ").next().unwrap_or_default();
    if text.starts_with("line ") {
        return Error::invalid(text.to_owned());
    }
    // If the object spans several lines, the JSON library knows the exact line of the error.
    let line = if error.line() == 0 { current_line } else { error.line() as u64 };
    Error::invalid(format!("line {line}: {text}"))
}

/// Counts lines and bytes, and replaces the brackets and commas of an outer array with spaces.
struct Elements<R> {
    text: text::Reader<R>,
    position: Arc<Position>,
    max_object_bytes: u64,
    syntax: Syntax,
}

#[derive(Default)]
struct Syntax {
    is_in_array: bool,
    /// Number of open objects.
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
}

impl Syntax {
    /// Returns the byte that the JSON parser gets instead.
    fn follow(&mut self, byte: u8) -> u8 {
        if self.is_escaped {
            self.is_escaped = false;
            return byte;
        }
        if self.is_in_string {
            match byte {
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = false,
                _ => {}
            }
            return byte;
        }

        let is_outermost = self.depth == 0;
        match byte {
            b'"' => self.is_in_string = true,
            b'{' => self.depth += 1,
            b'}' => self.depth = self.depth.saturating_sub(1),
            b'[' if is_outermost && !self.is_in_array => {
                self.is_in_array = true;
                return b' ';
            }
            b']' if is_outermost && self.is_in_array => {
                self.is_in_array = false;
                return b' ';
            }
            b',' if is_outermost && self.is_in_array => return b' ',
            _ => {}
        }
        byte
    }
}

impl<R: Read> Read for Elements<R> {
    /// Returns one byte at a time, so that the counts match what the JSON parser has consumed.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut() else { return Ok(0) };
        if self.text.read(std::slice::from_mut(first))? == 0 {
            if self.syntax.is_in_array {
                return Err(io::Error::other("the array does not end; is the file complete?"));
            }
            return Ok(0);
        }

        *first = self.syntax.follow(*first);
        if *first == b'\n' {
            self.position.lines.fetch_add(1, Relaxed);
        }
        if self.position.object_bytes.fetch_add(1, Relaxed) >= self.max_object_bytes {
            return Err(io::Error::other(format!("an object of more than {} bytes", self.max_object_bytes)));
        }
        Ok(1)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(text: &str) -> Result<Vec<(u64, Value)>> {
        Objects::new(text.as_bytes(), 100).collect()
    }

    #[test]
    fn objects_may_be_in_lines_or_in_an_array() {
        let (one, two) = (json!({"a": ["]", "\\\"}"]}), json!({"b": {}}));
        for text in [format!("\u{feff}{one}\r\n{two}\r\n"), format!("[{one},\n{two}]\n"), format!("[{one}]\n[{two}]")] {
            assert_eq!(read(&text).unwrap(), [(1, one.clone()), (2, two.clone())], "{text}");
        }
        assert_eq!(read("[]").unwrap(), []);
        assert!(read(&format!("[{one},\n")).unwrap_err().message.starts_with("line 2: the array does not end"));
    }
}
