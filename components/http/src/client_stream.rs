//! A filter between a client's connection and hyper. It adds HTTP/1 features that clients of IPFS Cluster need and
//! hyper lacks:
//!
//! - Trailers for all clients. Go's HTTP client reads the trailer `X-Stream-Error`, but does not send `TE: trailers`,
//!   which hyper requires. The filter adds this header to each request.
//! - A lingering close. If the server refuses an upload, curl and Go read the response only if the connection stays
//!   open while they send.
//! - Refusal of requests with an ambiguous length (see [`framing`](super::framing)).
//! - Separate timeouts for idle connections and for request headers, as in `service.json`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::io::poll_read_buf;

use super::framing::{Body, Head, Progress, parse_head};

pub const TE_TRAILERS: &[u8] = b"TE: trailers\r\n";
/// An invalid request that replaces an ambiguous one, so that hyper responds with status 400 and closes the connection.
const INVALID_HEAD: &[u8] = b"\0\r\n\r\n";
/// Maximum number of bytes per read.
const READ_BYTES: usize = 8 * 1024;
/// Maximum duration of a lingering close, during which the rest of the request is read and discarded.
const LINGER_DEADLINE: Duration = Duration::from_millis(500);
/// Maximum number of bytes to discard during a lingering close.
const LINGER_BYTES: usize = 4 * 1024 * 1024;

/// The part of a request to which the client's next byte belongs. The head is the request line and the headers.
#[derive(Clone, Copy, Debug)]
enum State {
    Head,
    Body(Body),
    /// The connection uses HTTP/2, and its data passes through unchanged.
    Opaque,
    /// The end of the connection. Nothing more is read.
    Ended,
}

pub struct ClientStream<S> {
    socket: S,
    state: State,
    /// Maximum time to receive the head of a request. Zero means no limit.
    head_deadline: Duration,
    max_head_bytes: usize,
    /// Timeout for a client that does not read the response.
    stall_timeout: Duration,
    /// Bytes from the client that have not been parsed.
    received: BytesMut,
    /// Parsed bytes that hyper has not read yet.
    ready: BytesMut,
    /// Set while the head of a request is incomplete.
    head_timer: Option<Pin<Box<Sleep>>>,
    /// Set while the client does not read the response.
    write_timer: Option<Pin<Box<Sleep>>>,
    closing: Closing,
}

enum Closing {
    Open,
    Lingering { deadline: Pin<Box<Sleep>>, discarded: usize },
    Closed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream<S> {
    /// `received` contains the bytes that have already been read from the socket.
    pub fn http1(
        socket: S,
        received: BytesMut,
        max_head_bytes: usize,
        head_deadline: Duration,
        stall_timeout: Duration,
    ) -> ClientStream<S> {
        let stream = ClientStream::new(socket, received, State::Head, stall_timeout);
        ClientStream { max_head_bytes, head_deadline, ..stream }
    }

    pub fn http2(socket: S, received: BytesMut, stall_timeout: Duration) -> ClientStream<S> {
        ClientStream::new(socket, received, State::Opaque, stall_timeout)
    }

    fn new(socket: S, received: BytesMut, state: State, stall_timeout: Duration) -> ClientStream<S> {
        ClientStream {
            socket,
            state,
            head_deadline: Duration::ZERO,
            max_head_bytes: 0,
            stall_timeout,
            received,
            ready: BytesMut::new(),
            head_timer: None,
            write_timer: None,
            closing: Closing::Open,
        }
    }

    /// Moves the next part of the current request from `received` to `ready`, if it is complete.
    fn process_received(&mut self) {
        let taken = match self.state {
            State::Head => return self.process_head(),
            State::Body(Body::Sized(left)) => {
                let taken = left.min(self.received.len() as u64);
                self.state = state_after_body(left - taken);
                taken as usize
            }
            State::Body(Body::Chunked(chunk)) => match chunk.advance(&self.received) {
                Ok(Progress { taken, next }) => {
                    self.state = next.map_or(State::Head, |next| State::Body(Body::Chunked(next)));
                    taken
                }
                // Read nothing more from this client. hyper then reports an incomplete body.
                Err(_) => return self.end(),
            },
            State::Opaque => self.received.len(),
            State::Ended => return self.received.clear(),
        };
        self.ready = self.received.split_to(taken);
    }

    fn process_head(&mut self) {
        // Some clients send an empty line after a body.
        let line_ends = self.received.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        self.received.advance(line_ends);
        match parse_head(&self.received) {
            Head::Partial if self.received.len() > self.max_head_bytes => {
                // Pass hyper a complete head that is too large, so that it responds with status 431.
                self.ready.extend_from_slice(b"GET / HTTP/1.1\r\nX: ");
                self.ready.resize(self.max_head_bytes + TE_TRAILERS.len(), b'x');
                self.ready.extend_from_slice(b"\r\n\r\n");
                self.end();
            }
            Head::Partial => {}
            Head::Complete { length, body, is_http_11 } => {
                self.head_timer = None;
                let head = self.received.split_to(length);
                let (lines, empty_line) = head.split_at(length - b"\r\n".len());
                self.ready.reserve(length + TE_TRAILERS.len());
                self.ready.extend_from_slice(lines);
                if is_http_11 {
                    self.ready.extend_from_slice(TE_TRAILERS);
                }
                self.ready.extend_from_slice(empty_line);
                self.state = match body {
                    Body::Sized(length) => state_after_body(length),
                    Body::Chunked(chunk) => State::Body(Body::Chunked(chunk)),
                };
            }
            Head::Invalid => {
                self.ready = self.received.split();
                self.end();
            }
            Head::Ambiguous => {
                self.ready.extend_from_slice(INVALID_HEAD);
                self.end();
            }
        }
    }

    fn end(&mut self) {
        self.state = State::Ended;
        self.received.clear();
        self.head_timer = None;
    }

    fn poll_data(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.ready.is_empty() && !self.received.is_empty() {
                self.process_received();
            }
            if !self.ready.is_empty() {
                let step = self.ready.len().min(buffer.remaining());
                buffer.put_slice(&self.ready[..step]);
                self.ready.advance(step);
                return Poll::Ready(Ok(()));
            }
            match self.state {
                State::Ended => return Poll::Ready(Ok(())),
                State::Opaque => return Pin::new(&mut self.socket).poll_read(context, buffer),
                State::Body(Body::Sized(left)) => return self.poll_read_sized(context, buffer, left),
                State::Head | State::Body(Body::Chunked(_)) => {}
            }
            self.received.reserve(READ_BYTES);
            match poll_read_buf(Pin::new(&mut self.socket), context, &mut self.received)? {
                Poll::Ready(0) => self.end(),
                Poll::Ready(_) => {}
                Poll::Pending => {
                    ready!(self.poll_head_timer(context));
                    self.end();
                }
            }
        }
    }

    /// Reads a body of known length directly into hyper's buffer. Bytes of the next request go to `received`.
    fn poll_read_sized(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        left: u64,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        let read = &buffer.filled()[before..];
        let taken = left.min(read.len() as u64);
        self.received.extend_from_slice(&read[taken as usize..]);
        buffer.set_filled(before + taken as usize);
        self.state = state_after_body(left - taken);
        Poll::Ready(Ok(()))
    }

    /// Completes when the client has taken too long to send the head of a request. The time starts with the first byte
    /// of the head.
    fn poll_head_timer(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.received.is_empty() || self.head_deadline.is_zero() || !matches!(self.state, State::Head) {
            return Poll::Pending;
        }
        let deadline = self.head_deadline;
        self.head_timer.get_or_insert_with(|| Box::pin(sleep(deadline))).as_mut().poll(context)
    }

    /// Whether the client may still be sending data that will not be processed.
    fn may_be_sending(&self) -> bool {
        match self.state {
            State::Head => !self.received.is_empty() || !self.ready.is_empty(),
            State::Body(_) | State::Ended => true,
            // HTTP/2 needs no lingering close, because it has its own message that tells the client to stop sending.
            State::Opaque => false,
        }
    }

    /// Discards data from the client until it closes the connection or a limit is reached.
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Closing::Lingering { deadline, discarded } = &mut self.closing else { return Poll::Ready(()) };
        let mut scratch = [0; READ_BYTES];
        loop {
            let mut buffer = ReadBuf::new(&mut scratch);
            match Pin::new(&mut self.socket).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => return Poll::Ready(()),
                Poll::Ready(Ok(())) => *discarded += buffer.filled().len(),
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Pending => return deadline.as_mut().poll(context),
            }
            if *discarded > LINGER_BYTES {
                return Poll::Ready(());
            }
        }
    }

    /// Returns the result of a write, or a timeout if writes have made no progress for too long.
    fn watch_write<T>(&mut self, context: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.write_timer = None;
            return result;
        }
        let stall_timeout = self.stall_timeout;
        let timer = self.write_timer.get_or_insert_with(|| Box::pin(sleep(stall_timeout)));
        ready!(timer.as_mut().poll(context));
        timer.as_mut().reset(Instant::now() + stall_timeout);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read the response")))
    }
}

fn state_after_body(left: u64) -> State {
    if left == 0 { State::Head } else { State::Body(Body::Sized(left)) }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let is_uploading = matches!(self.state, State::Body(_));
        ready!(self.poll_data(context, buffer))?;
        // A client that is still sending a request need not read its response yet.
        if is_uploading {
            self.write_timer = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.watch_write(context, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        self.watch_write(context, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.socket).poll_flush(context);
        self.watch_write(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Closing::Open = self.closing {
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
            self.closing = if self.may_be_sending() {
                Closing::Lingering { deadline: Box::pin(sleep(LINGER_DEADLINE)), discarded: 0 }
            } else {
                Closing::Closed
            };
        }
        ready!(self.poll_linger(context));
        self.closing = Closing::Closed;
        Poll::Ready(Ok(()))
    }
}
