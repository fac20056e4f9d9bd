use futures::future::join_all;
use pinfold_common::Code;
use pinfold_proto::consensus::pin_stream_server::{self, PinStreamServer};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);

/// The server's end of a stream.
struct Remote {
    calls: Streaming<PinStreamCall>,
    replies: mpsc::Sender<Result<PinStreamReply, Status>>,
}

impl Remote {
    async fn next(&mut self) -> PinStreamCall {
        timeout(DEADLINE, self.calls.message()).await.expect("a request in time").unwrap().unwrap()
    }

    async fn reply(&self, number: u64, result: pin_stream_reply::Result) {
        self.replies.send(Ok(PinStreamReply { number, result: Some(result) })).await.unwrap();
    }
}

/// Passes each new stream to the test.
struct Consensus(mpsc::Sender<Remote>);

#[tonic::async_trait]
impl pin_stream_server::PinStream for Consensus {
    type OpenStream = ReceiverStream<Result<PinStreamReply, Status>>;

    async fn open(&self, request: Request<Streaming<PinStreamCall>>) -> Result<Response<Self::OpenStream>, Status> {
        let (replies, stream) = mpsc::channel(1);
        self.0.send(Remote { calls: request.into_inner(), replies }).await.unwrap();
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

struct Fixture {
    stream: PinStream,
    opened: mpsc::Receiver<Remote>,
}

impl Fixture {
    async fn start() -> Fixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::new(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let (remotes, opened) = mpsc::channel(1);
        let service = PinStreamServer::new(Consensus(remotes));
        tokio::spawn(Server::builder().serve_with_incoming(service, TcpListenerStream::new(listener)));
        let stream = PinStream::default();
        tokio::spawn(stream.clone().keep_open(endpoint.connect_lazy(), Shutdown::new()));
        Fixture { stream, opened }
    }

    /// Waits until the next stream is open on both sides.
    async fn remote(&mut self) -> Remote {
        let opening = async {
            let remote = self.opened.recv().await.unwrap();
            while self.stream.0.lock().calls.is_none() {
                sleep(Duration::from_millis(5)).await;
            }
            remote
        };
        timeout(DEADLINE, opening).await.expect("a stream in time")
    }

    /// Starts a request. If it bypasses the stream, it fails with `Rejected`, so that tests can tell.
    fn pin(&self, request_key: &[u8], deadline: Duration) -> JoinHandle<Result<u64, Code>> {
        let (stream, call) = (self.stream.clone(), PinCall { request: None, request_key: request_key.to_vec() });
        tokio::spawn(async move {
            let pinned = stream.pin(call, deadline, async |_| Err(Error::rejected("an ordinary call"))).await;
            pinned.map(|reply| reply.index).map_err(|error| error.code)
        })
    }
}

fn success(index: u64) -> pin_stream_reply::Result {
    pin_stream_reply::Result::Reply(PinReply { index, ..PinReply::default() })
}

#[tokio::test]
async fn each_request_gets_its_own_reply_in_any_order() {
    let mut fixture = Fixture::start().await;
    let mut remote = fixture.remote().await;
    let first = fixture.pin(b"first", DEADLINE);
    let first_number = remote.next().await.number;
    let second = fixture.pin(b"second", DEADLINE);
    let received = remote.next().await;
    assert_eq!(received.call.unwrap().request_key, b"second");

    remote.reply(received.number, success(7)).await;
    assert_eq!(second.await.unwrap(), Ok(7));
    remote.reply(first_number, pin_stream_reply::Result::Failure(Error::unavailable("no leader").into())).await;
    assert_eq!(first.await.unwrap(), Err(Code::Unavailable));
}

#[tokio::test]
async fn a_request_that_times_out_is_cancelled_and_its_outcome_is_unknown() {
    let mut fixture = Fixture::start().await;
    let mut remote = fixture.remote().await;
    assert_eq!(fixture.pin(b"", Duration::from_millis(1)).await.unwrap(), Err(Code::OutcomeUnknown));
    let number = remote.next().await.number;
    assert_eq!(remote.next().await, PinStreamCall { number, call: None });
    assert!(fixture.stream.0.lock().waiting.is_empty());

    let next = fixture.pin(b"", DEADLINE);
    let next_number = remote.next().await.number;
    remote.reply(number, success(1)).await;
    remote.reply(next_number, success(2)).await;
    assert_eq!(next.await.unwrap(), Ok(2), "the late reply is ignored");
}

#[tokio::test]
async fn when_the_stream_ends_the_outcome_is_unknown_and_a_new_stream_opens() {
    let mut fixture = Fixture::start().await;
    let mut remote = fixture.remote().await;
    let unanswered = fixture.pin(b"", Duration::MAX);
    remote.next().await;
    drop(remote);
    assert_eq!(timeout(DEADLINE, unanswered).await.unwrap().unwrap(), Err(Code::OutcomeUnknown));

    let mut remote = fixture.remote().await;
    let next = fixture.pin(b"", DEADLINE);
    let number = remote.next().await.number;
    remote.reply(number, success(3)).await;
    assert_eq!(next.await.unwrap(), Ok(3));
}

#[tokio::test]
async fn requests_that_the_stream_cannot_take_become_ordinary_calls() {
    let closed = Fixture { stream: PinStream::default(), opened: mpsc::channel(1).1 };
    assert_eq!(closed.pin(b"", DEADLINE).await.unwrap(), Err(Code::Rejected));

    let mut fixture = Fixture::start().await;
    let mut remote = fixture.remote().await;
    assert_eq!(fixture.pin(&[0; MAX_CALL_BYTES], DEADLINE).await.unwrap(), Err(Code::Rejected));

    let waiting: Vec<_> = (0..MAX_WAITING).map(|_| fixture.pin(b"", DEADLINE)).collect();
    let mut numbers = Vec::new();
    while numbers.len() < MAX_WAITING {
        numbers.push(remote.next().await.number);
    }
    assert_eq!(fixture.pin(b"", DEADLINE).await.unwrap(), Err(Code::Rejected));
    for number in numbers {
        remote.reply(number, success(1)).await;
    }
    assert!(join_all(waiting).await.into_iter().all(|result| result.unwrap() == Ok(1)));
}
