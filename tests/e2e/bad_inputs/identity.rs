//! Tests invalid `identity.json` and `member.json` files. The service must exit with code 78 and name the file.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pinfold_common::program::service::EXIT_REFUSED;
use pinfold_common::security::tls::ServiceKind;
use serde_json::json;

use super::config::{Change, create_valid_folder, run};

const PEER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";

/// What is wrong with a file.
enum Damage {
    Content(Vec<u8>),
    Folder(fn(&Path)),
}

use Damage::{Content, Folder};

/// An `identity.json` whose private key has this type and content, in libp2p's Protobuf encoding.
fn key(kind: u8, bytes: &[u8]) -> Damage {
    let encoded = [&[0x08, kind, 0x12, bytes.len() as u8], bytes].concat();
    Content(json!({"id": PEER, "private_key": STANDARD.encode(encoded)}).to_string().into_bytes())
}

/// Returns the test cases: a description, the name of the file, and how the file is damaged.
fn rows() -> Vec<(&'static str, &'static str, Damage)> {
    const IDENTITY: &str = "identity.json";
    const MEMBER: &str = "member.json";
    let text = |text: &str| Content(text.as_bytes().to_vec());
    vec![
        ("an empty identity", IDENTITY, text("")),
        ("an identity that is a list", IDENTITY, text("[]")),
        ("an identity without a key", IDENTITY, text("{\"id\":\"x\"}")),
        ("a key that is not base64", IDENTITY, text("{\"id\":\"x\",\"private_key\":\"!\"}")),
        ("an Ed25519 key of 5 bytes", IDENTITY, key(1, &[7; 5])),
        ("an Ed25519 key whose halves do not match", IDENTITY, key(1, &[7; 64])),
        ("a key of another algorithm", IDENTITY, key(2, &[7; 32])),
        ("a key of an unknown kind", IDENTITY, key(9, &[7; 32])),
        ("an RSA key that is damaged", IDENTITY, key(0, &[0x30, 0x82, 0xff, 0xff, 0])),
        ("an identity of 2 MiB", IDENTITY, Content(vec![b' '; 2 << 20])),
        ("a folder in place of the identity", IDENTITY, Folder(|path| std::fs::create_dir(path).unwrap())),
        (
            "an identity that every user can read",
            IDENTITY,
            Folder(|path| {
                let mode = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
                std::fs::write(path, "{}").unwrap();
                mode(path, 0o644).and_then(|()| mode(path.parent().unwrap(), 0o755)).unwrap();
            }),
        ),
        ("an empty membership", MEMBER, text("")),
        ("a cluster ID that is not hexadecimal", MEMBER, text("{\"cluster_id\":\"xyz\",\"node_id\":7}")),
        ("a negative node ID", MEMBER, text("{\"cluster_id\":\"07\",\"node_id\":-7}")),
        ("a membership with a wrong checksum", MEMBER, text("{\"cluster_id\":\"07\",\"node_id\":7,\"sum\":\"00\"}")),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn services_refuse_invalid_identities_and_memberships() {
    let mut failures = Vec::new();
    let rows = rows();
    for (what, file, damage) in &rows {
        let folder = tempfile::tempdir().unwrap();
        create_valid_folder(folder.path());
        let path = folder.path().join(file);
        let _ = std::fs::remove_file(&path); // only the identity exists
        match damage {
            Content(bytes) => std::fs::write(&path, bytes).unwrap(),
            Folder(create) => create(&path),
        }
        match run(ServiceKind::Consensus, folder.path(), &Change::Flag(&[])).await {
            Ok((Some(code), output)) if code == i32::from(EXIT_REFUSED) && output.contains(file) => {}
            other => failures.push(format!("{what}: {other:?}")),
        }
    }
    assert!(failures.is_empty(), "{} of {}:\n{}", failures.len(), rows.len(), failures.join("\n"));
}
