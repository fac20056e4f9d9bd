//! TCP connections that send arbitrary bytes. Tests use them for malformed or incomplete requests, which HTTP clients
//! never send.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for connecting, for sending, and until the server closes the connection. It is so long that only a bug can
/// exceed it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of headers in a response.
const MAX_HEADERS: usize = 32;

pub struct Connection(TcpStream);

impl Connection {
    pub async fn open(authority: &str) -> io::Result<Connection> {
        let stream = timeout(TIMEOUT, TcpStream::connect(authority)).await??;
        stream.set_nodelay(true)?;
        Ok(Connection(stream))
    }

    /// Sends bytes. Ignores errors, because a server may close the connection before it has read everything.
    pub async fn write(&mut self, bytes: &[u8]) {
        let _ = timeout(TIMEOUT, self.0.write_all(bytes)).await;
    }

    /// Signals the end of the data to the server. The connection can still receive data.
    pub async fn finish(&mut self) {
        let _ = self.0.shutdown().await;
    }

    /// Reads until the server closes the connection, and returns the received data. Returns `None` after a timeout.
    pub async fn read_to_close(&mut self) -> Option<Vec<u8>> {
        let mut received = Vec::new();
        let until_closed = async {
            // A reset by the server also counts as the end of the connection.
            while self.0.read_buf(&mut received).await.is_ok_and(|count| count > 0) {}
        };
        timeout(TIMEOUT, until_closed).await.ok()?;
        Some(received)
    }
}

/// An upload of one file, whose request stays incomplete until the test ends it.
pub struct OpenUpload(Connection);

impl OpenUpload {
    const END: &str = "\r\n--B--\r\n";

    /// `line` is the method and the path.
    pub async fn begin(authority: &str, line: &str, data: &[u8]) -> OpenUpload {
        let part = "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\n";
        let length = part.len() + data.len() + Self::END.len();
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\
             Content-Type: multipart/form-data; boundary=B\r\n\r\n{part}"
        );
        let mut connection = Connection::open(authority).await.unwrap();
        connection.write(&[head.as_bytes(), data].concat()).await;
        OpenUpload(connection)
    }

    /// Returns the JSON of the answer, which must be a success.
    pub async fn finish(mut self) -> serde_json::Value {
        self.0.write(Self::END.as_bytes()).await;
        let (status, body) = single_answer(&self.0.read_to_close().await.unwrap()).unwrap();
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }
}

/// Returns the status and the body of a response. Fails unless `received` consists of exactly one response with a
/// `Content-Length`.
pub fn single_answer(received: &[u8]) -> Result<(u16, String), String> {
    let text = String::from_utf8_lossy(received);
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(end)) = head.parse(received) else { return Err(format!("no answer: {text}")) };
    let length = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse().ok());
    let body = &received[end..];
    match head.code {
        Some(status) if length == Some(body.len()) => Ok((status, String::from_utf8_lossy(body).into_owned())),
        Some(_) | None => Err(format!("not exactly one answer: {text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_answer_is_found() {
        let answer = "HTTP/1.1 400 Bad Request\r\nContent-Length: 2\r\n\r\n{}";
        assert_eq!(single_answer(answer.as_bytes()), Ok((400, "{}".to_owned())));
        assert!(single_answer(answer.repeat(2).as_bytes()).is_err());
        assert!(single_answer(&answer.as_bytes()[..answer.len() - 1]).is_err());
        assert!(single_answer(b"").is_err());
    }
}
