//! Sends requests to the IPFS gateway. Some CIDs contain a small block, so a request can bring its own content.

#![no_main]

use pinfold_common::query::{Plus, unescape};
use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::{gateway, peer};

/// Requests that contain this text are skipped, because IPNS names can cause DNS look-ups.
const LOOKED_UP: &str = "ipns";

fuzz_target!(|data: &[u8]| {
    let Some((head, _)) = gateway::parse(data).map(http::Request::into_parts) else { return };
    let mut request = format!("{} {} HTTP/1.1\r\nConnection: close\r\n", head.method, head.uri).into_bytes();
    for (name, value) in &head.headers {
        if !["connection", "content-length", "transfer-encoding"].contains(&name.as_str()) {
            request.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
    }
    request.extend(b"\r\n");
    let text = String::from_utf8_lossy(&request).to_lowercase();
    let path = unescape(head.uri.path(), Plus::IsPlus).unwrap_or_default().to_lowercase();
    if text.contains(LOOKED_UP) || path.contains(LOOKED_UP) {
        return;
    }
    let response = peer::ask_gateway(&request);
    let response = String::from_utf8_lossy(&response);
    let Some((head, body)) = response.split_once("\r\n\r\n") else { return };
    let status = head.split(' ').nth(1).expect("a status");
    if status.starts_with(['4', '5']) && head.contains("text/plain") && !body.is_empty() {
        gateway::check_message(body);
    }
});
