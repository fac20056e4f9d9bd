//! Another process tries to open the databases of a running peer. SQLite must refuse the access, and the peer must not
//! be affected.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::scope::scope;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{ConnectOptions as _, Connection as _, Row as _};

use crate::report::Report;
use crate::scenarios::EXIT_LOCKED;
use crate::single_peer::SinglePeer;

const CLIENTS: usize = 4;
/// Pause between two requests of a client, and between two attempts to open a database.
const PAUSE: Duration = Duration::from_millis(4);
/// The databases, each with a query that tries to read it.
const FILES: [(&str, &str); 2] = [("log.db", "SELECT count(*) FROM groups"), ("state.db", "SELECT count(*) FROM pins")];
const CHECKPOINT: &str = "PRAGMA wal_checkpoint(TRUNCATE)";
/// The error code SQLITE_BUSY, which sqlx returns as a string.
const BUSY: &str = "5";

async fn open(path: &Path) -> Result<SqliteConnection, sqlx::Error> {
    SqliteConnectOptions::new().filename(path).busy_timeout(Duration::ZERO).disable_statement_logging().connect().await
}

async fn run(path: &Path, statement: &'static str) -> Result<(), sqlx::Error> {
    let mut connection = open(path).await?;
    sqlx::query(statement).fetch_one(&mut connection).await?;
    connection.close().await
}

/// Also checks that a peer refuses to start while another process has one of its databases open.
#[tokio::test(flavor = "multi_thread")]
async fn databases_of_a_running_peer_are_locked() {
    let mut report = Report::new("another process opens the databases, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-second-").tempdir().expect("a temporary folder");
    let peer = SinglePeer::prepare(&folder.path().join("peer"), &ClusterSecret::generate());
    let running = peer.start(None, None);
    peer.ready().await;
    let pinned = Mutex::default();
    let raft = peer.folder.join("raft");
    let intruder = async {
        for _ in 0..scope().choose(200, 20_000) {
            for (name, question) in FILES {
                for statement in [question, CHECKPOINT] {
                    let refused = run(&raft.join(name), statement).await.expect_err("the database is locked");
                    let code = refused.as_database_error().and_then(|error| error.code().map(|code| code.into_owned()));
                    assert_eq!(code.as_deref(), Some(BUSY), "{name}: {refused}");
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let client = async |label: String| {
        for number in 0.. {
            assert!(peer.pin(&label, number, &pinned).await, "{}", peer.log_tail());
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = intruder => {}
        _ = futures::future::join_all((0..CLIENTS).map(|number| client(format!("client {number}")))) => {}
    }
    report.fault("another process");
    peer.verify("during access by another process", &pinned).await;
    running.stop().await;
    for (name, _) in FILES {
        let mut connection = open(&raft.join(name)).await.expect("the database is unlocked");
        let row = sqlx::query("PRAGMA integrity_check").fetch_one(&mut connection).await.expect("a result");
        assert_eq!(row.get::<String, _>(0), "ok", "{name}");
        connection.close().await.expect("the connection closes");
    }
    let (name, question) = FILES[0];
    let mut connection = open(&raft.join(name)).await.expect("the database is unlocked");
    sqlx::query(question).fetch_one(&mut connection).await.expect("an answer");
    let ended = peer.start(None, None).wait_for_exit_with_timeout().await.expect("the process exits");
    assert_eq!(ended.code(), Some(EXIT_LOCKED), "{ended}\n{}", peer.log_tail());
    assert!(peer.log_tail().contains(name), "{}", peer.log_tail());
    connection.close().await.expect("the connection closes");
    let running = peer.start(None, None);
    peer.verify("after the other process has ended", &pinned).await;
    running.kill().await;
    pinned.into_inner().unwrap().count(&mut report);
    report.finish();
}
