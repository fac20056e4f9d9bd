//! A program that uses the stable items of `pinfold-client` 0.5.0.

use std::error::Error as StdError;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pinfold_client::download::{ContentPath, Saved};
use pinfold_client::tls::Trust;
use pinfold_client::upload::{Added, Input, Selection, Upload};
use pinfold_client::{
    Activity, Authorized, Cid, Client, Code, Credentials, Error, Failure, Outcome, Progress, Settings, api, types,
};

const TEXT: &str = "Hello, client";

/// `host` is a peer without users, and `folder` is empty.
pub async fn run(host: &str, folder: &Path) -> Result<(), Box<dyn StdError + Send + Sync>> {
    let files = folder.join("files");
    fs::create_dir(&files)?;
    fs::write(files.join("hello.txt"), TEXT)?;

    let mut client = connect(host).await?;
    let root = upload(&mut client, &files).await?;
    let status = client.wait_for_copies(&root, 1).await?;
    assert_eq!(status.cid, root.to_bytes());

    let path: ContentPath = format!("/ipfs/{root}").parse()?;
    assert!(path == ContentPath::from(root) && path.root == root && path.segments.is_empty());
    let saved: Saved = client.download(&path, folder.join("copy")).await?;
    assert_eq!([saved.files, saved.bytes, saved.unchanged_files, saved.skipped], [1, TEXT.len() as u64, 0, 0]);
    assert_eq!(fs::read_to_string(folder.join("copy/hello.txt"))?, TEXT);

    use_services(&client, root).await?;
    Ok(())
}

async fn connect(host: &str) -> Outcome<Client> {
    assert!(!Credentials::token("token")?.is_anonymous() && !Credentials::password("user", "password")?.is_anonymous());
    let settings = Settings {
        hosts: vec![host.to_owned()],
        trust: None,
        credentials: Credentials::default(),
        timeout: Some(Duration::from_secs(120)),
        folders: Vec::<PathBuf>::new(),
        ..Settings::from_environment()?
    };
    assert!(Settings::default().fallback_folders.is_empty());
    for trust in [Trust::PublicAuthorities, Trust::File("absent.pem".into()), Trust::Everything] {
        let over_tls = Settings { trust: Some(trust), ..settings.clone() };
        assert!(Client::connect(over_tls).await.is_err(), "the peer has no TLS");
    }
    let client = Client::connect(settings).await?;
    assert!(client.has_http2() && host.starts_with(&client.host));
    client.clone().reconnect().await
}

#[derive(Default)]
struct Position(AtomicU64);

impl Progress for Position {
    fn is_watched(&self) -> bool {
        true
    }

    fn set_position(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    fn advance(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    fn set_activity(&self, activity: Activity) {
        if let Activity::SendingBlocks(bytes) | Activity::SendingFiles(bytes) = activity {
            println!("{bytes} bytes");
        } else if activity == Activity::Interrupted {
            println!("interrupted");
        }
    }

    fn warn(&self, message: &str) {
        println!("{message}");
    }
}

async fn upload(client: &mut Client, files: &Path) -> Outcome<Cid> {
    let plain = Upload::of_path(files)?.with_copies(1).with_progress(Arc::new(Position::default()));
    assert_eq!(plain.total_bytes(), Some(TEXT.len() as u64));
    let Added { root, done, .. } = plain.run(client).await?;
    assert_eq!(done.root, root.to_bytes());

    let selection = Selection { hidden: true, ignore: vec!["*.tmp".to_owned()], ..Selection::default() };
    assert!(selection.ignore_rules_path.is_none() && !selection.dereference_symlinks);
    assert!(Input::url("no URL").is_err());
    let detailed = Upload::new(vec![Input::path(files)?], &selection, api::AddOptions::default())?;
    let mut listed = 0;
    let count = |batch: &[api::Added]| {
        listed += batch.len();
        Ok(())
    };
    assert_eq!(detailed.with_progress(Arc::new(())).built_by_peer().run_and_list(client, count).await?.root, root);
    assert_eq!(listed, 2);
    Ok(root)
}

async fn use_services(client: &Client, pinned: Cid) -> Outcome {
    let _: api::accounts_client::AccountsClient<Authorized> = client.accounts();
    let _: api::add_client::AddClient<Authorized> = client.add();
    let _: api::cluster_client::ClusterClient<Authorized> = client.cluster();
    let _: api::content_client::ContentClient<Authorized> = client.content();
    let _: api::names_client::NamesClient<Authorized> = client.names();
    let _: api::state_client::StateClient<Authorized> = client.state();
    client.repin().status(types::RepinStatusCall::default()).await?;

    let unpin = api::UnpinRequest { cid: pinned.to_bytes(), ..api::UnpinRequest::default() };
    client.pins().unpin(unpin.clone()).await?;
    let failure = Failure::from(client.pins().unpin(unpin).await.unwrap_err());
    assert!(matches!(&failure, Failure::Api(Error { code: Code::NotFound, message, .. }) if !message.is_empty()));
    assert!(!failure.is_temporary());
    assert!(!matches!(failure, Failure::Network(_) | Failure::Broken(_) | Failure::WaitTimedOut | Failure::Exit(_)));
    let own = Failure::local("reading", "absent");
    assert!(matches!(own, Failure::Local { action, message, .. } if action == "reading" && message == "absent"));
    Ok(())
}
