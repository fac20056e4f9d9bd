//! Maps errors of Kubo and of the HTTP client to [`NodeError`]. The messages are those of IPFS Cluster, because clients
//! compare them.

use std::fmt;

use multiaddr::Multiaddr;
use pinfold_common::error::root_cause;
use serde::Deserialize;

use crate::node::NodeError;

/// A call as it appears in error messages, such as `pin/add?arg=…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallName(String);

/// Maximum length of a call in an error message.
const MAX_CALL_CHARACTERS: usize = 300;

impl CallName {
    pub fn new(text: &str) -> CallName {
        CallName(text.chars().take(MAX_CALL_CHARACTERS).collect())
    }
}

impl fmt::Display for CallName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Deserialize)]
struct KuboError {
    #[serde(rename = "Message")]
    message: String,
}

/// The error for a response with a status other than 200.
pub fn failed(call: &CallName, status: u16, body: &[u8]) -> NodeError {
    match serde_json::from_slice::<KuboError>(body) {
        Ok(error) => {
            classify(&error.message, format!("IPFS error ({call}). Code: {status}. Message: {}", error.message))
        }
        Err(_) => {
            let body: String = String::from_utf8_lossy(body).trim().chars().take(200).collect();
            NodeError::Other(format!("IPFS request failed (is it running?) ({call}). Code {status}: {body}"))
        }
    }
}

/// The error for a failure that Kubo reports after the response has started.
pub fn failed_in_stream(call: &CallName, message: &str) -> NodeError {
    classify(message, format!("IPFS error ({call}). Code: 200. Message: {message}"))
}

/// The error for a request that got no response. `address` is the configured address of Kubo.
pub fn unreachable(call: &CallName, address: &Multiaddr, error: &reqwest::Error) -> NodeError {
    let cause = root_cause(error);
    if error.is_connect() {
        return NodeError::Down(format!(
            "connect to the IPFS node at {address}: {cause}; start Kubo there, or change \
             ipfs_connector.ipfshttp.node_multiaddress"
        ));
    }
    let text = format!("ipfs node: {call}: {cause}");
    if error.is_timeout() { NodeError::Timeout(text) } else { NodeError::Down(text) }
}

/// The error for a response that was cut off.
pub fn broken_off(call: &CallName, error: &reqwest::Error) -> NodeError {
    NodeError::Down(format!("ipfs node: {call}: the response was cut off: {}", root_cause(error)))
}

pub fn timed_out(call: &CallName, after: std::time::Duration) -> NodeError {
    NodeError::Timeout(format!("ipfs node: {call}: no answer within {after:?}"))
}

/// Whether Kubo reports that the CID is not pinned.
pub fn is_not_pinned(error: &NodeError) -> bool {
    let text = error.to_string();
    text.ends_with("not pinned") || text.ends_with("not pinned or pinned indirectly")
}

/// Whether Kubo does not have the block locally. Only valid for offline requests.
pub fn is_not_local(error: &NodeError) -> bool {
    matches!(error, NodeError::NoProviders(_))
}

/// Whether Kubo's disk cannot read a block, or Kubo has hashed it and found the wrong content.
pub fn is_damaged(error: &NodeError) -> bool {
    let text = error.to_string();
    ["input/output error", "structure needs cleaning", "bad message", "different hash than requested"]
        .iter()
        .any(|words| text.contains(words))
}

fn classify(message: &str, text: String) -> NodeError {
    let message = message.to_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| message.contains(word));
    if says(&["no space left on device", "storage limit exceeded", "disk quota exceeded"]) {
        NodeError::DiskFull(text)
    } else if says(&["block was not found locally", "could not find"]) {
        NodeError::NoProviders(text)
    } else if says(&["context deadline exceeded"]) {
        NodeError::Timeout(text)
    } else if says(&["no link named", "no link by that name"]) {
        NodeError::NotFound(text)
    } else if says(&[
        "already pinned recursively",
        "content integrity",
        "insecure hash function",
        "no decoder registered",
        "unrecognized codec",
        "produced block is over",
        "digest too",
        "digest must be",
        "invalid path",
        "unknown multihash code",
    ]) {
        NodeError::Refused(text)
    } else {
        NodeError::Other(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages are those of Kubo 0.44.
    #[test]
    fn messages_of_kubo_are_mapped_to_errors() {
        let call = CallName::new("pin/add?arg=Qm");
        let of = |message: &str| failed(&call, 500, format!("{{\"Message\":{message:?},\"Code\":0}}").as_bytes());
        assert!(matches!(of("pin: write /blocks: no space left on device"), NodeError::DiskFull(_)));
        assert!(matches!(of("maximum storage limit exceeded. Try to unpin some files"), NodeError::DiskFull(_)));
        assert!(matches!(
            of("pin: block was not found locally (offline): ipld: could not find Qm"),
            NodeError::NoProviders(_)
        ));
        assert!(matches!(of("pin: Qm already pinned recursively"), NodeError::Refused(_)));
        assert!(is_not_pinned(&of("not pinned or pinned indirectly")));
        assert!(is_not_pinned(&of("path 'Qm' is not pinned")));
        assert_eq!(of("boom").to_string(), "IPFS error (pin/add?arg=Qm). Code: 500. Message: boom");
        let text = failed(&call, 404, b"404 page not found\n").to_string();
        assert_eq!(text, "IPFS request failed (is it running?) (pin/add?arg=Qm). Code 404: 404 page not found");
    }
}
