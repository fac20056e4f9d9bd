//! Tests `ctl` with the commands of IPFS Cluster, with an API that uses TLS, and on a terminal.

use std::path::Path;
use std::process::Command;

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::certificates::write_certificate;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::identity_cid;
use pinfold_tests::terminal;
use serde_json::json;

/// `ctl` and `consensus-svc` support all commands of `ipfs-cluster-ctl` and `ipfs-cluster-service` 1.1.6, except for
/// those about libp2p and CRDT.
// guarantees: J1
#[test]
fn the_commands_of_ipfs_cluster_have_equivalents() {
    let ctl = [
        "init",
        "daemon",
        "id",
        "peers ls",
        "peers rm",
        "add",
        "pin add",
        "pin rm",
        "pin update",
        "pin ls",
        "status",
        "recover",
        "version",
        "health graph",
        "health metrics",
        "health alerts",
        "ipfs gc",
    ];
    let service = ["state export", "state import", "state clean", "state cleanup"];
    let folder = TestCluster::ctl().parent().unwrap().to_owned();
    let commands = ctl.map(|command| ("ctl", command)).into_iter();
    for (program, command) in commands.chain(service.map(|command| ("consensus-svc", command))) {
        let help = Command::new(folder.join(program)).args(command.split(' ')).arg("--help").output().unwrap();
        let text = String::from_utf8(help.stdout).unwrap();
        assert!(help.status.success() && text.contains(&format!("Usage: {program} ")), "{program} {command}: {text}");
    }
}

/// The API requires a password, and its certificate is not valid for the peer's address. The code that starts the
/// cluster must still notice when the peer is ready.
// guarantees: S16
#[tokio::test(flavor = "multi_thread")]
async fn ctl_trusts_a_given_certificate_and_a_renewed_one_needs_no_restart() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, old] = ["api.crt", "api.key", "old.crt"].map(|name| folder.path().join(name));
    write_certificate("pinfold.example", &certificate, &key);
    let settings = vec![
        ("api.restapi.ssl_cert_file", json!(certificate)),
        ("api.restapi.ssl_key_file", json!(key)),
        ("api.restapi.basic_auth_credentials", json!({"ann": "secret"})),
    ];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let version = async |flags: &[&str]| {
        let (code, out, errors) =
            cluster.run_ctl(0, &[flags, &["--basic-auth", "ann:secret", "version"]].concat()).await;
        (code, if code == 0 { out } else { errors })
    };
    let trusting = async |file: &Path| version(&["--ca-cert", file.to_str().unwrap()]).await;
    for (flags, message) in [(&[][..], "requires TLS; use --https"), (&["--https"], "pass it with --ca-cert")] {
        let (code, out) = version(flags).await;
        assert!(code == 1 && out.contains(message), "{flags:?}: {code} {out}");
    }
    let known = (0, format!("{}\n", pinfold_common::VERSION));
    assert_eq!(version(&["--https", "--no-check-certificate"]).await, known);
    assert_eq!(trusting(&certificate).await, known);

    // If the new certificate is damaged, the gateway reports this and keeps the previous one.
    std::fs::rename(&certificate, &old).unwrap();
    std::fs::write(&certificate, "damaged").unwrap();
    let log = cluster.peer(0).service(ServiceKind::Gateway).unwrap().log_file().unwrap().to_owned();
    eventually("the error in the log", || async {
        std::fs::read_to_string(&log).unwrap().contains("the previous one stays in use").then_some(())
    })
    .await;
    assert_eq!(trusting(&old).await, known);
    write_certificate("pinfold.example", &certificate, &key);
    eventually("the new certificate", || async { (trusting(&certificate).await == known).then_some(()) }).await;
    assert_eq!(trusting(&old).await.0, 1);
}

// guarantees: S13
#[tokio::test(flavor = "multi_thread")]
async fn control_characters_in_names_do_not_reach_the_terminal() {
    const NAME: &str = "\u{1b}[2Jgone\u{9b}\r\nfake";
    let cluster = TestCluster::start(1).await;
    let cid = identity_cid("named").to_string();
    cluster.ctl_prints(0, &["pin", "add", &cid, "--name", NAME]).await;
    let on_terminal = |arguments: &[&str]| {
        let mut command = Command::new(TestCluster::ctl());
        // Disable colours, because they consist of control characters.
        command.args(["--host", &cluster.peer(0).api]).args(arguments).env("NO_COLOR", "1");
        terminal::run(command).unwrap()
    };
    let unknown = format!("{NAME} 2");
    for arguments in [&["pin", "ls"][..], &["status"], &["pin", "explain", &cid], &["pin", "rm", &unknown]] {
        let shown = on_terminal(arguments);
        assert!(shown.contains("\\u{1b}"), "{arguments:?}: {shown:?}");
        assert!(!shown.contains(['\u{1b}', '\u{9b}']) && !shown.contains("\nfake"), "{arguments:?}: {shown:?}");
    }
    let exact = on_terminal(&["--enc", "json", "pin", "ls", &cid]);
    assert!(exact.contains("\\u001b[2Jgone\\u009b\\r\\nfake"), "{exact:?}");
    let piped = cluster.ctl_prints(0, &["pin", "ls"]).await;
    assert!(piped.contains("\u{1b}[2Jgone\u{9b}\r\\nfake"), "{piped:?}");

    let (code, _, errors) = cluster.run_ctl(0, &["--https", "version"]).await;
    assert!(code == 1 && errors.contains("does not use TLS; omit --https"), "{code} {errors}");
}
