use std::io;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http_body_util::{BodyExt as _, Full};

use crate::client::{Body, Client, Reply};

pub const BOUNDARY: &str = "----pinfold-test-boundary";

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Option<Bytes>,
}

impl Request {
    pub fn new(method: &str, target: &str) -> Request {
        Request { method: method.to_owned(), target: target.to_owned(), headers: Vec::new(), body: None }
    }

    /// Parses a request line such as `"GET /id"`.
    pub fn line(line: &str) -> Request {
        let (method, target) = line.split_once(' ').unwrap_or_else(|| panic!("{line}: no method and target"));
        Request::new(method, target)
    }

    pub fn header(mut self, name: &str, value: &str) -> Request {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn body(mut self, content_type: &str, body: impl Into<Vec<u8>>) -> Request {
        self.body = Some(Bytes::from(body.into()));
        self.header("Content-Type", content_type)
    }

    pub fn multipart(self, parts: &[Part<'_>]) -> Request {
        let mut body = Vec::new();
        for part in parts {
            body.extend_from_slice(part.head().as_bytes());
            body.extend_from_slice(part.data);
            body.extend_from_slice(b"\r\n");
        }
        body.extend_from_slice(format!("--{BOUNDARY}--\r\n").as_bytes());
        self.body(&format!("multipart/form-data; boundary={BOUNDARY}"), body)
    }

    /// Sends the request on a new connection.
    pub async fn send(&self, authority: &str) -> io::Result<Reply> {
        Client::new(authority).send(self).await
    }

    pub(crate) fn for_hyper(&self, authority: &str) -> Result<http::Request<Body>, http::Error> {
        let mut request = http::Request::builder().method(self.method.as_str()).uri(&self.target);
        if !self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(HOST.as_str())) {
            request = request.header(HOST, authority);
        }
        request = request.header("User-Agent", "Go-http-client/1.1");
        if !self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("Accept-Encoding")) {
            request = request.header("Accept-Encoding", "gzip");
        }
        for (name, value) in &self.headers {
            request = request.header(name, value.as_bytes());
        }
        if let Some(body) = &self.body {
            request = request.header(CONTENT_LENGTH, body.len());
        }
        let body = Full::new(self.body.clone().unwrap_or_default());
        request.body(body.map_err(|never| match never {}).boxed_unsync())
    }
}

/// One part of a multipart upload.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    pub file_name: Option<&'a str>,
    pub content_type: &'a str,
    pub data: &'a [u8],
}

impl<'a> Part<'a> {
    pub fn file(file_name: &'a str, data: &'a [u8]) -> Part<'a> {
        Part { file_name: Some(file_name), content_type: "application/octet-stream", data }
    }

    /// The boundary and the headers, which come before the content of the file.
    pub(crate) fn head(&self) -> String {
        let file_name = self.file_name.map(|name| format!("; filename=\"{name}\"")).unwrap_or_default();
        format!(
            "--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"file\"{file_name}\r\nContent-Type: {}\r\n\r\n",
            self.content_type
        )
    }
}
