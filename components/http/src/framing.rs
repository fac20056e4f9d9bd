//! Finds the boundaries between HTTP/1 requests on a connection. Refuses requests with an ambiguous length. If a
//! reverse proxy and hyper disagreed about the length, attackers could hide a second request in the first one (request
//! smuggling).

use httparse::{EMPTY_HEADER, Error, Header, Request, Status};

/// Maximum number of headers, the same as in hyper.
const MAX_HEADERS: usize = 100;
/// Maximum length of a chunk-size line, and of all trailers together.
const MAX_CHUNK_LINE_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
    Sized(u64),
    Chunked(Chunk),
}

/// The next part of a chunked body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chunk {
    Size,
    /// The data of a chunk and the line end after it. The number says how many of these bytes remain.
    Data(u64),
    Trailers,
}

/// Result of parsing the head of a request, which is the request line and the headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head {
    Partial,
    Complete {
        length: usize,
        body: Body,
        is_http_11: bool,
    },
    /// The request is invalid. hyper detects this too, and creates the error response.
    Invalid,
    /// hyper accepts the request, but other parsers may see a different length.
    Ambiguous,
}

/// Parses the request head at the start of `bytes`.
pub fn parse_head(bytes: &[u8]) -> Head {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut request = Request::new(&mut headers);
    let length = match request.parse(bytes) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Head::Partial,
        Err(_) => return Head::Invalid,
    };
    if has_bare_line_feed(&bytes[..length]) {
        return Head::Ambiguous;
    }
    let is_http_11 = request.version == Some(1);
    match parse_body(request.headers, is_http_11) {
        Some(body) => Head::Complete { length, body, is_http_11 },
        None => Head::Ambiguous,
    }
}

/// Determines the length of the body. Returns `None` if the headers specify it more than once, or in a form that not
/// all parsers support.
fn parse_body(headers: &[Header<'_>], is_http_11: bool) -> Option<Body> {
    let mut lengths = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("content-length"));
    let mut encodings = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("transfer-encoding"));
    let first = (lengths.next(), encodings.next());
    if lengths.next().is_some() || encodings.next().is_some() {
        return None;
    }
    match first {
        (None, None) => Some(Body::Sized(0)),
        (Some(length), None) if length.value.iter().all(u8::is_ascii_digit) => {
            std::str::from_utf8(length.value).ok()?.parse().ok().map(Body::Sized)
        }
        (None, Some(encoding)) if is_http_11 && encoding.value.eq_ignore_ascii_case(b"chunked") => {
            Some(Body::Chunked(Chunk::Size))
        }
        (Some(_), _) | (None, Some(_)) => None,
    }
}

/// Whether `bytes` contain a line feed without a carriage return, which only some parsers treat as the end of a line.
fn has_bare_line_feed(bytes: &[u8]) -> bool {
    bytes.iter().enumerate().any(|(at, byte)| *byte == b'\n' && (at == 0 || bytes[at - 1] != b'\r'))
}

/// Result of parsing a part of a chunked body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of bytes that belong to the body.
    pub taken: usize,
    /// The next part to parse. `None` at the end of the body.
    pub next: Option<Chunk>,
}

impl Chunk {
    /// Determines how many bytes at the start of `bytes` belong to the body.
    pub fn advance(self, bytes: &[u8]) -> Result<Progress, Error> {
        let mut taken = 0;
        let mut next = self;
        loop {
            let rest = &bytes[taken..];
            let line = match next {
                Chunk::Data(left) => {
                    let step = left.min(rest.len() as u64);
                    taken += step as usize;
                    if step < left {
                        return Ok(Progress { taken, next: Some(Chunk::Data(left - step)) });
                    }
                    next = Chunk::Size;
                    continue;
                }
                Chunk::Size => httparse::parse_chunk_size(rest).map_err(|_| Error::Token)?,
                Chunk::Trailers => {
                    let mut trailers = [EMPTY_HEADER; MAX_HEADERS];
                    match httparse::parse_headers(rest, &mut trailers)? {
                        Status::Complete((length, _)) => Status::Complete((length, 0)),
                        Status::Partial => Status::Partial,
                    }
                }
            };
            match (line, next) {
                (Status::Partial, _) if rest.len() > MAX_CHUNK_LINE_BYTES => return Err(Error::Token),
                (Status::Partial, _) => return Ok(Progress { taken, next: Some(next) }),
                (Status::Complete((length, _)), _) if has_bare_line_feed(&rest[..length]) => {
                    return Err(Error::NewLine);
                }
                (Status::Complete((length, _)), Chunk::Trailers) => {
                    return Ok(Progress { taken: taken + length, next: None });
                }
                (Status::Complete((length, size)), Chunk::Size | Chunk::Data(_)) => {
                    taken += length;
                    next = match size {
                        0 => Chunk::Trailers,
                        _ => Chunk::Data(size.checked_add(LINE_END_BYTES).ok_or(Error::Token)?),
                    };
                }
            }
        }
    }
}

const LINE_END_BYTES: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn body_of(lines: &str) -> Option<Body> {
        match parse_head(format!("POST / HTTP/1.1\r\n{lines}\r\n").as_bytes()) {
            Head::Complete { body, .. } => Some(body),
            Head::Partial | Head::Invalid | Head::Ambiguous => None,
        }
    }

    #[test]
    fn requests_with_an_ambiguous_length_are_refused() {
        assert_eq!(body_of("Host: x\r\n"), Some(Body::Sized(0)));
        assert_eq!(body_of("content-length:  12 \r\n"), Some(Body::Sized(12)));
        assert_eq!(body_of("Transfer-Encoding: Chunked\r\n"), Some(Body::Chunked(Chunk::Size)));
        for ambiguous in [
            "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: chunked\r\nContent-Length: 1\r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Transfer-Encoding: identity\r\n",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
            "Content-Length: 1\r\nContent-Length: 1\r\n",
            "Content-Length: 1, 1\r\n",
            "Content-Length: +1\r\n",
            "Content-Length: \r\n",
            "Content-Length: 99999999999999999999\r\n",
            "A: b\nC: d\r\n",
        ] {
            assert_eq!(body_of(ambiguous), None, "{ambiguous:?}");
        }
        let old = b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(parse_head(old), Head::Ambiguous);
        assert_eq!(parse_head(b"GET / HTTP/1.1\r\nHost: x\r\n"), Head::Partial);
        assert_eq!(parse_head(b"\0\r\n\r\n"), Head::Invalid);
    }

    #[test]
    fn the_end_of_a_chunked_body_does_not_depend_on_how_it_arrives() {
        let body = b"4;x=y\r\n\r\n\r\n\r\nA\r\n0123456789\r\n0\r\nTrailer: x\r\n\r\nGET / HTTP/1.1";
        let end = body.len() - "GET / HTTP/1.1".len();
        for step in [1, 2, 7, body.len()] {
            let (mut chunk, mut done, mut held) = (Chunk::Size, 0, Vec::new());
            let mut pieces = body.chunks(step);
            let found = loop {
                held.extend_from_slice(pieces.next().expect("the body ends"));
                let Progress { taken, next } = chunk.advance(&held).unwrap();
                held.drain(..taken);
                done += taken;
                match next {
                    Some(next) => chunk = next,
                    None => break done,
                }
            };
            assert_eq!(found, end, "in steps of {step}");
        }
        for broken in [&b"x\r\n"[..], b"-1\r\n", b"1\nabc", b"0\r\nA: b\n\r\n", b"ffffffffffffffff\r\n"] {
            assert!(Chunk::Size.advance(broken).is_err(), "{broken:?}");
        }
    }
}
