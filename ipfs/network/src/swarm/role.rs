//! Decides which end of a punched connection leads the handshake. Both ends have dialed, and implementations disagree:
//! go-libp2p has swapped the roles in version 0.41, and tries the old ones in its third round. So this node listens first.

use std::io;
use std::task::Poll;
use std::time::Duration;

use futures::{AsyncRead as _, AsyncReadExt as _};
use tokio::time::timeout;
use yamux::Mode;

use super::socket::{Pipe, reading_with};

/// Size of the greeting of multistream-select. A server sends no more than that, while a client also proposes a protocol.
const GREETING_BYTES: usize = b"\x13/multistream/1.0.0\n".len();

/// Returns the role of this node, and the pipe with nothing read. It is the client unless the other end begins in time.
pub async fn choose(mut pipe: Pipe, patience: Duration) -> io::Result<(Mode, Pipe)> {
    let mut heard = Vec::new();
    let listening = async {
        let mut piece = [0; GREETING_BYTES + 1];
        while heard.len() <= GREETING_BYTES {
            match pipe.read(&mut piece).await? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                count => heard.extend_from_slice(&piece[..count]),
            }
        }
        Ok(Mode::Server)
    };
    let mode = timeout(patience, listening).await.unwrap_or(Ok(Mode::Client))?;
    Ok((mode, replaying(heard, pipe)))
}

/// Returns a pipe from which `heard` is read first.
fn replaying(mut heard: Vec<u8>, pipe: Pipe) -> Pipe {
    reading_with(pipe, move |pipe, context, bytes| {
        if heard.is_empty() {
            return pipe.poll_read(context, bytes);
        }
        let count = heard.len().min(bytes.len());
        bytes[..count].copy_from_slice(heard.drain(..count).as_slice());
        Poll::Ready(Ok(count))
    })
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use tokio::net::{TcpListener, TcpStream};

    use super::super::handshake::{Handshake, Role};
    use super::super::socket::Socket;
    use super::*;
    use crate::SwarmKey;

    #[tokio::test]
    async fn an_undecided_node_agrees_with_a_client_a_server_and_another_undecided_node() {
        let hasty = Role::Undecided { patience: Duration::from_millis(10) };
        let patient = Role::Undecided { patience: Duration::from_secs(60) };
        let key = SwarmKey::from_file(format!("/key/swarm/psk/1.0.0/ /base16/ {}", "ab".repeat(32)).as_bytes());
        for swarm_key in [None, key.ok()] {
            for roles in [[patient, Role::Client], [hasty, Role::Server], [hasty, patient]] {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
                let far = listener.accept().await.unwrap().0;
                let keys = [Keypair::generate_ed25519(), Keypair::generate_ed25519()];
                let run = async |end: usize, tcp| {
                    let pipe = Socket::new(tcp, Default::default()).unwrap().into_pipe();
                    Handshake::new(&keys[end], swarm_key).unwrap().run(pipe, roles[end]).await.unwrap()
                };
                let (one, other) = tokio::join!(run(0, near), run(1, far));
                assert_eq!([other.peer, one.peer], keys.map(|key| key.public().to_peer_id()));
            }
        }
    }
}
