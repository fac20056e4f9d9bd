//! Splits files into chunks, either of equal size or at positions that depend on the content (rabin, buzhash). The
//! chunks and the error messages are identical to those of Kubo.

mod buzhash;
mod rabin;

use bytes::{Bytes, BytesMut};
use pinfold_base::ids::shorten;
use pinfold_base::{Error, Result};

use self::buzhash::Buzhash;
use self::rabin::Rabin;
use super::MAX_BLOCK_BYTES;

/// Maximum number of bytes that the UnixFS encoding adds to a chunk.
const FRAME_BYTES: usize = 256;
/// Maximum chunk size that keeps the block within [`MAX_BLOCK_BYTES`].
pub const MAX_CHUNK_BYTES: usize = MAX_BLOCK_BYTES - FRAME_BYTES;
const DEFAULT_CHUNK_BYTES: usize = 256 * 1024;
const MIN_RABIN_BYTES: usize = 16;

/// Maximum size of one buffer allocation. Several chunks share an allocation. A growing buffer for each chunk would
/// copy every byte several times.
const SLAB_BYTES: usize = 1024 * 1024;

/// A chunking algorithm with its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chunker {
    Size { bytes: usize },
    Rabin { min_bytes: usize, average_bytes: usize, max_bytes: usize },
    Buzhash,
}

impl Default for Chunker {
    fn default() -> Chunker {
        Chunker::Size { bytes: DEFAULT_CHUNK_BYTES }
    }
}

impl Chunker {
    /// Parses the `chunker` parameter of an upload: `size-N`, `rabin`, `rabin-AVERAGE`, `rabin-MIN-AVERAGE-MAX` or
    /// `buzhash`. Empty and `default` mean chunks of 256 KiB.
    pub fn parse(text: &str) -> Result<Chunker> {
        match text {
            "" | "default" => return Ok(Chunker::default()),
            "buzhash" => return Ok(Chunker::Buzhash),
            "rabin" => return rabin_of_average(DEFAULT_CHUNK_BYTES),
            _ => {}
        }
        if let Some(size) = text.strip_prefix("size-") {
            return match parse_size(size)? {
                0 => Err(Error::invalid("chunker size must be greater than 0")),
                bytes if bytes > MAX_CHUNK_BYTES => Err(too_large()),
                bytes => Ok(Chunker::Size { bytes }),
            };
        }
        let Some(sizes) = text.strip_prefix("rabin-") else {
            return Err(Error::invalid(format!("unrecognized chunker option: {}", shorten(text))));
        };
        match sizes.split('-').collect::<Vec<_>>().as_slice() {
            [average] => rabin_of_average(parse_size(average)?),
            [min, average, max] => {
                checked_rabin(parse_labelled("min", min)?, parse_labelled("avg", average)?, parse_labelled("max", max)?)
            }
            _ => Err(Error::invalid("incorrect format (expected 'rabin' 'rabin-[avg]' or 'rabin-[min]-[avg]-[max]'")),
        }
    }
}

fn rabin_of_average(average: usize) -> Result<Chunker> {
    checked_rabin(average / 3, average, average.saturating_add(average / 2))
}

fn checked_rabin(min: usize, average: usize, max: usize) -> Result<Chunker> {
    if min < MIN_RABIN_BYTES {
        return Err(Error::invalid(format!("rabin min must be greater than {MIN_RABIN_BYTES}")));
    }
    if max > MAX_CHUNK_BYTES {
        return Err(too_large());
    }
    if min > average || average > max {
        let message = "incorrect format: rabin-min must be smaller than rabin-avg, and rabin-avg than rabin-max";
        return Err(Error::invalid(message));
    }
    Ok(Chunker::Rabin { min_bytes: min, average_bytes: average, max_bytes: max })
}

fn too_large() -> Error {
    Error::invalid(format!("chunker parameters may not exceed the maximum chunk size of {MAX_CHUNK_BYTES}"))
}

/// Parses a size with an optional label: `min:1024` or `1024`.
fn parse_labelled(label: &str, text: &str) -> Result<usize> {
    parse_size(text.strip_prefix(label).and_then(|rest| rest.strip_prefix(':')).unwrap_or(text))
}

fn parse_size(text: &str) -> Result<usize> {
    text.parse().map_err(|_| Error::invalid(format!("chunker size {:?} is not a number", shorten(text))))
}

/// Splits a file that arrives in pieces of any size. The buffer contains at most one incomplete chunk and the latest
/// piece.
#[derive(Debug)]
pub struct Splitter {
    /// Data that no returned chunk contains yet.
    buffer: BytesMut,
    /// Number of bytes received so far, at most [`SLAB_BYTES`]. Determines the size of the next allocation, so that
    /// small files use little memory.
    fed: usize,
    algorithm: Algorithm,
}

#[derive(Debug)]
enum Algorithm {
    Size(usize),
    Rabin(Box<Rabin>),
    Buzhash(Buzhash),
}

impl Splitter {
    pub fn new(chunker: Chunker) -> Splitter {
        let algorithm = match chunker {
            Chunker::Size { bytes } => Algorithm::Size(bytes),
            Chunker::Rabin { min_bytes, average_bytes, max_bytes } => {
                Algorithm::Rabin(Box::new(Rabin::new(min_bytes, average_bytes, max_bytes)))
            }
            Chunker::Buzhash => Algorithm::Buzhash(Buzhash::new()),
        };
        Splitter { buffer: BytesMut::new(), fed: 0, algorithm }
    }

    pub fn feed(&mut self, data: &[u8]) {
        if self.buffer.capacity() - self.buffer.len() < data.len() {
            self.buffer.reserve(data.len().max(self.fed));
        }
        self.buffer.extend_from_slice(data);
        self.fed = self.fed.saturating_add(data.len()).min(SLAB_BYTES);
    }

    /// Returns how much memory the buffer uses, including its free space.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Returns the next chunk, or `None` if more data is needed.
    pub fn next_chunk(&mut self) -> Option<Bytes> {
        let end = match &mut self.algorithm {
            Algorithm::Size(bytes) => (self.buffer.len() >= *bytes).then_some(*bytes),
            Algorithm::Rabin(rabin) => rabin.find_cut(&self.buffer),
            Algorithm::Buzhash(buzhash) => buzhash.find_cut(&self.buffer),
        }?;
        Some(self.buffer.split_to(end).freeze())
    }

    /// Returns the last chunk at the end of the file, if there is one. Call this only after
    /// [`next_chunk`](Splitter::next_chunk) has returned `None`.
    pub fn rest(self) -> Option<Bytes> {
        if self.buffer.is_empty() { None } else { Some(self.buffer.freeze()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunker_parameters_are_parsed_as_in_ipfs_cluster() {
        assert_eq!(Chunker::parse("").unwrap(), Chunker::Size { bytes: 262_144 });
        assert_eq!(Chunker::parse("size-1000").unwrap(), Chunker::Size { bytes: 1000 });
        assert_eq!(
            Chunker::parse("rabin").unwrap(),
            Chunker::Rabin { min_bytes: 87_381, average_bytes: 262_144, max_bytes: 393_216 }
        );
        assert_eq!(
            Chunker::parse("rabin-min:20-30-max:40").unwrap(),
            Chunker::Rabin { min_bytes: 20, average_bytes: 30, max_bytes: 40 }
        );
        for text in [
            "size-0",
            "size--1",
            "size-",
            "size-x",
            "size-9999999999",
            "size-18446744073709551616",
            "rabin-1-2-3",
            "rabin-30",
            "rabin-40-30-50",
            "rabin-16-17",
            "rabin-18446744073709551615",
            "reed-solomon",
            "size",
        ] {
            assert!(Chunker::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn chunks_do_not_depend_on_how_the_file_arrives() {
        let content: Vec<u8> = (0_u32..3_000_000).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        for text in ["size-100000", "rabin-20000-32768-100000", "buzhash"] {
            let whole = lengths(Chunker::parse(text).unwrap(), &content, content.len());
            let pieces = lengths(Chunker::parse(text).unwrap(), &content, 7_919);
            assert_eq!(whole, pieces, "{text}");
            assert_eq!(whole.iter().sum::<usize>(), content.len(), "{text}");
        }
    }

    fn lengths(chunker: Chunker, content: &[u8], piece: usize) -> Vec<usize> {
        let mut splitter = Splitter::new(chunker);
        let mut lengths = Vec::new();
        for data in content.chunks(piece) {
            splitter.feed(data);
            while let Some(chunk) = splitter.next_chunk() {
                lengths.push(chunk.len());
            }
        }
        lengths.extend(splitter.rest().map(|rest| rest.len()));
        lengths
    }
}
