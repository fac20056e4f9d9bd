use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http::HeaderMap;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use pinfold_test_support::wait::record_reply;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::request::{BOUNDARY, Part, Request};

/// Default timeout of a request and its response. It is so long that only a bug can exceed it.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// An HTTP client for one server. Consecutive requests share a single connection.
#[derive(Clone)]
pub struct Client {
    authority: String,
    timeout: Duration,
    idle: Arc<Mutex<Vec<SendRequest<Body>>>>,
}

impl Client {
    pub fn new(authority: &str) -> Client {
        Client::with_timeout(authority, TIMEOUT)
    }

    pub fn with_timeout(authority: &str, timeout: Duration) -> Client {
        Client { authority: authority.to_owned(), timeout, idle: Arc::default() }
    }

    pub async fn send(&self, request: &Request) -> io::Result<Reply> {
        let mut body = Vec::new();
        let reply = self.send_and_read(request, |data| body.extend_from_slice(data)).await;
        let Request { method, target, .. } = request;
        let reply =
            reply.inspect_err(|error| record_reply(format_args!("{method} {target}"), error.to_string().as_bytes()))?;
        record_reply(format_args!("{method} {target} (status {})", reply.status), &body);
        Ok(Reply { body, ..reply })
    }

    /// Sends a request, and passes the body of the response to `read` in chunks. The returned reply has no body.
    pub async fn send_and_read(&self, request: &Request, read: impl FnMut(&[u8])) -> io::Result<Reply> {
        self.exchange(request.for_hyper(&self.authority).map_err(io::Error::other)?, read).await
    }

    /// Uploads a file whose content arrives as a stream. `target` is the path and query of the request.
    pub async fn upload(
        &self,
        target: &str,
        file_name: &str,
        data: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> io::Result<Reply> {
        let head = Bytes::from(Part::file(file_name, b"").head());
        let end = Bytes::from(format!("\r\n--{BOUNDARY}--\r\n"));
        let pieces = stream::iter([Ok(head)]).chain(data).chain(stream::iter([Ok(end)]));
        let request = Request::new("POST", target)
            .header("Content-Type", &format!("multipart/form-data; boundary={BOUNDARY}"))
            .for_hyper(&self.authority)
            .map_err(io::Error::other)?;
        let streamed = request.map(|_| StreamBody::new(pieces.map(|piece| piece.map(Frame::data))).boxed_unsync());
        let mut body = Vec::new();
        let reply = self.exchange(streamed, |data| body.extend_from_slice(data)).await?;
        Ok(Reply { body, ..reply })
    }

    async fn exchange(&self, request: http::Request<Body>, mut read: impl FnMut(&[u8])) -> io::Result<Reply> {
        let exchange = async {
            let (connection, response) = self.answer(request).await?;
            let (head, mut body) = response.into_parts();
            let mut trailers = HeaderMap::new();
            while let Some(frame) = body.frame().await {
                match frame.map_err(io::Error::other)?.into_data() {
                    Ok(data) => read(&data),
                    Err(frame) => trailers.extend(frame.into_trailers().unwrap_or_default()),
                }
            }
            self.idle.lock().expect("no panic while locked").push(connection);
            Ok(Reply { status: head.status.as_u16(), headers: head.headers, body: Vec::new(), trailers })
        };
        tokio::time::timeout(self.timeout, exchange).await?
    }

    async fn answer(
        &self,
        mut request: http::Request<Body>,
    ) -> io::Result<(SendRequest<Body>, http::Response<Incoming>)> {
        loop {
            let idle = self.idle.lock().expect("no panic while locked").pop();
            let is_reused = idle.is_some();
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            if let Err(closed) = connection.ready().await {
                if is_reused {
                    continue;
                }
                return Err(io::Error::other(closed));
            }
            match connection.try_send_request(request).await {
                Ok(response) => return Ok((connection, response)),
                Err(mut failed) => match failed.take_message() {
                    // The server closed the connection before the request was sent. Send the request again on a new
                    // connection.
                    Some(unsent) if is_reused => request = unsent,
                    Some(_) | None => return Err(io::Error::other(failed.into_error())),
                },
            }
        }
    }

    async fn connect(&self) -> io::Result<SendRequest<Body>> {
        let stream = TcpStream::connect(&self.authority).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ignore the result, because errors of the connection also make the request fail.
        tokio::spawn(connection);
        Ok(sender)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
    pub trailers: HeaderMap,
}

impl Reply {
    /// The values of all headers with this name, in order.
    pub fn header(&self, name: &str) -> Vec<&str> {
        values(&self.headers, name)
    }

    pub fn trailer(&self, name: &str) -> Vec<&str> {
        values(&self.trailers, name)
    }

    pub fn is_chunked(&self) -> bool {
        self.header("transfer-encoding") == ["chunked"]
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as one JSON document.
    pub fn json(&self) -> Value {
        self.parse()
    }

    /// Parses the body as one JSON document of this type.
    pub fn parse<T: DeserializeOwned>(&self) -> T {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {} {}", self.status, self.text()))
    }

    /// Parses the body as one JSON document per line.
    pub fn lines<T: DeserializeOwned>(&self) -> Vec<T> {
        let text = self.text();
        let parse = |line: &str| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        text.lines().filter(|line| !line.is_empty()).map(parse).collect()
    }
}

fn values<'a>(headers: &'a HeaderMap, name: &str) -> Vec<&'a str> {
    headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes()).expect("a value in UTF-8")).collect()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn trailers_are_returned_and_the_connection_is_used_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(&listener.local_addr().unwrap().to_string());
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut requests = Vec::new();
            for answer in [
                "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTrailer: X-A\r\nTransfer-Encoding: chunked\r\n\r\n\
                 3\r\nabc\r\n2;x=y\r\nde\r\n0\r\nX-A: \r\nx-a: b\r\n\r\n",
                "HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\n{}",
            ] {
                while !requests.ends_with(b"\r\n\r\n") {
                    stream.read_buf(&mut requests).await.unwrap();
                }
                requests.push(b'\n');
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
            String::from_utf8(requests).unwrap()
        });
        let reply = client.send(&Request::line("GET //a/../b")).await.unwrap();
        assert_eq!((reply.status, reply.text().as_str(), reply.is_chunked()), (200, "abcde", true));
        assert_eq!(reply.trailer("X-A"), ["", "b"]);
        let reply = client.send(&Request::line("POST /c")).await.unwrap();
        assert_eq!((reply.status, reply.json()), (404, serde_json::json!({})));
        let requests = server.await.unwrap().to_lowercase();
        assert!(requests.starts_with("get //a/../b http/1.1\r\n") && !requests.contains("\r\nte:"), "{requests}");
    }

    #[test]
    fn multipart_bodies_look_like_those_of_curl() {
        let request = Request::line("POST /add").multipart(&[Part::file("a/b", b"x")]);
        let text = String::from_utf8(request.body.unwrap().to_vec()).unwrap();
        assert!(text.contains("filename=\"a/b\"\r\nContent-Type: application/octet-stream\r\n\r\nx\r\n--"), "{text}");
        assert!(text.ends_with("--\r\n"));
    }
}
