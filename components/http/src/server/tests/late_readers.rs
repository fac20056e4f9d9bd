//! Tests with clients that read a response only after they have sent their request.

use super::*;

/// Much more than the buffers of a connection hold.
pub const UPLOAD_BYTES: usize = 48 * 1024 * 1024;
const PIECE_BYTES: usize = 64 * 1024;
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to send or to receive a whole upload.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(60);

fn upload() -> Vec<u8> {
    (0..=u8::MAX)
        .cycle()
        .take(UPLOAD_BYTES / PIECE_BYTES)
        .map(|byte| vec![byte; PIECE_BYTES])
        .collect::<Vec<_>>()
        .concat()
}

async fn begin(address: SocketAddr, path: &str, length: usize) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
    socket.write_all(head.as_bytes()).await.unwrap();
    socket
}

async fn write(socket: &mut TcpStream, data: &[u8]) {
    timeout(TRANSFER_DEADLINE, socket.write_all(data)).await.expect("the server goes on reading").unwrap();
}

/// Reads a chunked response, which must be complete.
async fn read_body(mut socket: TcpStream) -> Vec<u8> {
    let mut read = Vec::new();
    timeout(TRANSFER_DEADLINE, socket.read_to_end(&mut read)).await.unwrap().unwrap();
    let head_bytes = read.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4;
    let mut chunks = &read[head_bytes..];
    let mut body = Vec::new();
    loop {
        let (start, size) = httparse::parse_chunk_size(chunks).unwrap().unwrap();
        if size == 0 {
            return body;
        }
        let (data, rest) = chunks[start..].split_at(usize::try_from(size).unwrap());
        body.extend_from_slice(data);
        chunks = &rest[b"\r\n".len()..];
    }
}

#[tokio::test]
async fn an_unread_response_neither_stops_its_upload_nor_ends_it() {
    let (address, ..) = start_with(|config| config.stall_timeout = STALL_TIMEOUT).await;
    let data = upload();
    let (start, end) = data.split_at(UPLOAD_BYTES - 15 * PIECE_BYTES);
    let mut socket = begin(address, "/stream", data.len()).await;
    write(&mut socket, start).await;
    // The upload lasts longer than a client may otherwise leave a response unread.
    for piece in end.chunks(PIECE_BYTES) {
        tokio::time::sleep(STALL_TIMEOUT / 10).await;
        write(&mut socket, piece).await;
    }
    assert!(read_body(socket).await == data);
}

#[tokio::test]
async fn an_unread_response_over_http2_neither_stops_its_upload_nor_ends_it() {
    let (address, ..) = start_with(|config| config.stall_timeout = STALL_TIMEOUT).await;
    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Body>(TokioExecutor::new(), socket).await.unwrap();
    tokio::spawn(connection);
    let (pieces, body) = futures::channel::mpsc::channel::<std::io::Result<Bytes>>(0);
    let request = Request::post(format!("http://{address}/stream")).body(Body::from_stream(body)).unwrap();
    let response = sender.send_request(request).await.unwrap();

    let data = Bytes::from(upload());
    let count = UPLOAD_BYTES / PIECE_BYTES;
    let paced = futures::stream::iter(0..count).then(|at| {
        let piece = data.slice(at * PIECE_BYTES..(at + 1) * PIECE_BYTES);
        async move {
            if at + 15 >= count {
                tokio::time::sleep(STALL_TIMEOUT / 10).await;
            }
            Ok(Ok(piece))
        }
    });
    timeout(TRANSFER_DEADLINE, paced.forward(pieces)).await.expect("the server goes on reading").unwrap();

    assert!(response.into_body().collect().await.unwrap().to_bytes() == data);
}

#[tokio::test]
async fn a_late_reader_gets_the_response_to_an_upload_that_has_failed_halfway() {
    let (address, ..) = start().await;
    let data = upload();
    let mut socket = begin(address, "/half", data.len()).await;
    write(&mut socket, &data).await;
    let body = read_body(socket).await;
    assert!(body.len() > UPLOAD_BYTES / 3 && data.starts_with(&body), "{} bytes", body.len());
}

#[tokio::test]
async fn a_late_reader_gets_a_refusal_however_much_it_sends() {
    let (address, ..) = start().await;
    let mut socket = begin(address, "/refuse", UPLOAD_BYTES).await;
    write(&mut socket, &upload()).await;
    read_until(&mut socket, "refused").await;
}

#[tokio::test]
async fn a_late_reader_cannot_go_on_with_an_aborted_upload() {
    let (address, ..) = start().await;
    let mut socket = begin(address, "/abort", UPLOAD_BYTES).await;
    assert!(timeout(TRANSFER_DEADLINE, socket.write_all(&upload())).await.unwrap().is_err());
}

#[tokio::test]
async fn a_refused_client_is_not_asked_for_its_body() {
    let (address, ..) = start().await;
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"POST /refuse HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n").await.unwrap();
    assert!(read_until(&mut socket, "refused").await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn a_client_that_reads_gets_the_response_while_it_sends() {
    let (address, ..) = start().await;
    let mut socket = begin(address, "/stream", 100).await;
    for line in ["first\n", "second\n"] {
        write(&mut socket, line.as_bytes()).await;
        read_until(&mut socket, &format!("{line}\r\n")).await;
    }
}
