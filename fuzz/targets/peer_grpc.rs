//! Sends arbitrary messages to every method of the internal gRPC services. `pinfold_fuzz::grpc` describes the format of
//! the input.

#![no_main]

use std::sync::LazyLock;

use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::grpc;
use pinfold_fuzz::peer::{self, Sender};
use pinfold_proto::Audience;

/// Methods that are not tested, because they connect to addresses in the message, copy the whole state to disk, or
/// change the secret that this program uses to log in.
const EXCLUDED: [&str; 3] =
    ["/pinfold.consensus.v1.Peers/Add", "/pinfold.consensus.v1.State/CreateBackup", "/pinfold.consensus.v1.Secret"];
/// The gRPC service for Raft messages. Peers that know the cluster secret may call it even if they are not members, so
/// the fuzzer calls it as such a peer.
const RAFT: &str = "/pinfold.consensus.v1.Raft/";

static METHODS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut methods = grpc::methods(&[Audience::Own, Audience::Member, Audience::Raft]);
    methods.retain(|path| !EXCLUDED.iter().any(|excluded| path.starts_with(excluded)));
    methods
});

fuzz_target!(|data: &[u8]| {
    if let Some((path, body)) = grpc::request(&METHODS, data) {
        let sender = if path.starts_with(RAFT) { Sender::Stranger } else { Sender::SamePeer };
        peer::send(sender, path, body);
    }
});
