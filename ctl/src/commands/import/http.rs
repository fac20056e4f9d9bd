//! Creates the HTTP client for the pinning service or Kubo node from which pins are imported.

use std::path::Path;
use std::time::Duration;

use pinfold_common::address::is_loopback;
use pinfold_common::server_address::{ServerAddress, Socket};
use pinfold_common::{http_client, text};

use crate::client::{Failure, Outcome};
use crate::output;

const CONNECT_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum time to wait for the next data of a response.
const READ_DEADLINE: Duration = Duration::from_secs(60);
const MAX_TOKEN_BYTES: u64 = 16 * 1024;

/// Creates a client that sends the token from this file, or the password in the address, with each request.
pub fn client(server: &ServerAddress, token_file: Option<&Path>) -> Outcome<reqwest::Client> {
    let password = server.credentials.as_ref().map(|credentials| format!("basic:{credentials}"));
    let secret = token_file.map(read_token).transpose()?.or(password);
    let headers = secret.as_deref().map(http_client::authorization).transpose();
    let headers = headers.map_err(|error| Failure::local("reading the token", error))?.unwrap_or_default();
    let is_readable = !server.uses_tls && matches!(&server.socket, Socket::Tcp(socket) if !is_loopback(socket));
    if secret.is_some() && is_readable {
        output::note("warning: others on the network can read the token, because the URL begins with http://");
    }
    let client = http_client::to_server(http_client::builder(), server)
        .connect_timeout(CONNECT_DEADLINE)
        .read_timeout(READ_DEADLINE)
        .default_headers(headers);
    client.build().map_err(|error| Failure::local("preparing the connection", error))
}

fn read_token(path: &Path) -> Outcome<String> {
    let failed = |error: &dyn std::fmt::Display| Failure::local(format!("reading {}", path.display()), error);
    text::read(path, MAX_TOKEN_BYTES).map_err(|error| failed(&error))?.ok_or_else(|| failed(&"there is no such file"))
}
