//! Parses `identity.json`. An accepted identity must not change when it is saved.

#![no_main]

use std::sync::LazyLock;

use pinfold_common::security::identity::{IDENTITY_FILE, Identity};
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_fuzz::fuzz_target;
use tempfile::TempDir;

static FOLDER: LazyLock<TempDir> = LazyLock::new(|| TempDir::new().expect("a folder"));
static SECRET: LazyLock<ClusterSecret> = LazyLock::new(ClusterSecret::generate);

fuzz_target!(|data: &[u8]| {
    let path = FOLDER.path().join(IDENTITY_FILE);
    std::fs::write(&path, data).expect("write the file");
    let Ok(identity) = Identity::load(FOLDER.path()) else { return };
    if let Ok(tls) = Tls::new(&SECRET, &identity, ServiceKind::Consensus) {
        assert_eq!(tls.own(), identity.peer_id);
    }
    std::fs::remove_file(&path).expect("remove the file");
    identity.save(FOLDER.path()).expect("save an accepted identity");
    assert_eq!(Identity::load(FOLDER.path()).expect("load a saved identity").peer_id, identity.peer_id);
});
