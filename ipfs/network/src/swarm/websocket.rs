//! The client side of WebSocket, with and without TLS, as a pipe for libp2p.

use std::future::ready;
use std::io;
use std::net::Ipv6Addr;
use std::sync::{Arc, LazyLock};

use futures::{SinkExt as _, TryStreamExt as _};
use pinfold_base::http_client::authorities;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rw_stream_sink::RwStreamSink;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_tungstenite::client_async_with_config;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::address::Transport;
use super::socket::{Pipe, Socket};
use crate::wire::invalid;

/// A node may put a whole message of bitswap into one message of WebSocket.
const MAX_MESSAGE_BYTES: usize = 5 * 1024 * 1024;
const BUFFER_BYTES: usize = 64 * 1024;

static TLS: LazyLock<Result<TlsConnector, rustls::Error>> = LazyLock::new(|| {
    let builder = ClientConfig::builder_with_provider(pinfold_base::http_client::crypto_provider());
    let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(authorities());
    Ok(Arc::new(config.with_no_client_auth()).into())
});

/// Runs the handshakes that a transport needs on a new TCP connection to `port`.
pub async fn upgrade(tcp: Socket, transport: &Transport, port: u16) -> io::Result<Pipe> {
    match transport {
        Transport::Tcp => Ok(tcp.into_pipe()),
        Transport::WebSocket { host } => open(tcp, url("ws", host, port)?).await,
        Transport::SecureWebSocket { host } => {
            let name = ServerName::try_from(host.clone()).map_err(invalid)?;
            let secured = TLS.as_ref().map_err(invalid)?.connect(name, tcp).await?;
            open(secured, url("wss", host, port)?).await
        }
    }
}

/// A stranger has chosen the host, so it must not add anything else to the request.
fn url(scheme: &str, host: &str, port: u16) -> io::Result<String> {
    ServerName::try_from(host).map_err(invalid)?;
    let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() };
    Ok(format!("{scheme}://{host}:{port}/"))
}

async fn open(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, url: String) -> io::Result<Pipe> {
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_message_size(Some(MAX_MESSAGE_BYTES))
        .max_frame_size(Some(MAX_MESSAGE_BYTES));
    let (socket, _) = client_async_with_config(url, stream, Some(config)).await.map_err(invalid)?;
    let messages = socket
        .sink_map_err(io::Error::other)
        .with(|bytes: Vec<u8>| ready(io::Result::Ok(Message::binary(bytes))))
        .map_err(io::Error::other)
        .try_filter(|message| ready(message.is_binary() && !message.is_empty()))
        .map_ok(|message| Vec::from(message.into_data()));
    Ok(Box::new(RwStreamSink::new(messages)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_and_addresses_are_hosts() {
        assert_eq!(url("ws", "2a00::1", 80).unwrap(), "ws://[2a00::1]:80/");
        assert_eq!(url("wss", "a.example", 443).unwrap(), "wss://a.example:443/");
        for host in ["a.example/admin?", "user@a.example", "a b", ""] {
            assert!(url("ws", host, 80).is_err(), "{host}");
        }
    }
}
