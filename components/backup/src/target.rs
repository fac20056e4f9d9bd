//! The place where backups are kept: a folder, or a bucket of S3.

use std::fmt;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path as LocalPath, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use pinfold_common::ids::shorten;
use pinfold_common::{Error, Result};

use crate::layout;
use crate::pack::PACKS;

/// The file that marks a target, and contains the version of its format.
const MARKER: &str = "pinfold-backups.json";
const FORMAT: u64 = 1;
const S3: &str = "s3://";
/// A request that keeps failing is given up after this time.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// Clones share their connections.
#[derive(Clone)]
pub struct Target {
    pub(crate) store: Arc<dyn ObjectStore>,
    name: String,
    /// `None` for S3.
    folder: Option<PathBuf>,
    /// Texts that must not appear in errors.
    secrets: Vec<String>,
    /// The folder in which temporary files are created.
    pub(crate) scratch: PathBuf,
}

/// What lies directly in a folder of a target.
#[derive(Default)]
struct Listing {
    files: Vec<File>,
    folders: Vec<String>,
}

pub(crate) struct File {
    pub name: String,
    pub bytes: u64,
    /// By the clock of the target.
    pub modified: SystemTime,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Target {
    /// Whether `text` names a target, as opposed to a backup of the pinset alone.
    pub fn is_named_by(text: &str) -> bool {
        text.contains("://") || LocalPath::new(text).join(MARKER).exists()
    }

    /// Checks the form of a target's name.
    pub fn check_name(text: &str) -> Result<()> {
        if text.contains("://") {
            bucket_and_prefix(text)?;
        }
        Ok(())
    }

    /// Opens a target that has been used before.
    pub async fn open(text: &str, scratch: &LocalPath) -> Result<Target> {
        let target = Target::connect(text, scratch)?;
        if !target.is_marked().await? {
            return Err(Error::not_found(format!("{target} contains no backups: it has no file {MARKER}")));
        }
        Ok(target)
    }

    /// Opens a target, or starts one in an empty place.
    pub async fn create(text: &str, scratch: &LocalPath) -> Result<Target> {
        if !text.contains("://") {
            create_private_folder(LocalPath::new(text))?;
        }
        let target = Target::connect(text, scratch)?;
        if !target.is_marked().await? {
            // Expiry deletes files, so the target must not be shared with anything else.
            let Listing { files, folders } = target.listing("").await?;
            let mut names = files.into_iter().map(|file| file.name).chain(folders);
            if let Some(name) = names.find(|name| !layout::is_system_file(name)) {
                return Err(Error::invalid(format!(
                    "{target} contains other files, such as {name:?}; choose an empty folder or prefix"
                )));
            }
            target.put(MARKER, format!("{{\"format\":{FORMAT}}}\n").into()).await?;
        }
        Ok(target)
    }

    fn connect(text: &str, scratch: &LocalPath) -> Result<Target> {
        let name = text.to_owned();
        let scratch = scratch.to_owned();
        if text.contains("://") {
            let (store, secrets) = s3(text)?;
            return Ok(Target { store, name, folder: None, secrets, scratch });
        }
        let store = LocalFileSystem::new_with_prefix(text);
        let store = store
            .map_err(|error| Error::not_found(format!("open {text}: {}", pinfold_common::error::root_cause(&error))))?;
        let store = Arc::new(store.with_fsync(true));
        Ok(Target { store, name, folder: Some(text.into()), secrets: Vec::new(), scratch })
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Tells a file that cannot be read from a server that is down, or a disk that is gone.
    pub(crate) async fn check_present(&self) -> Result<()> {
        match self.get(MARKER).await? {
            Some(_) => Ok(()),
            None => Err(Error::unavailable(format!("{self} has vanished; is its disk mounted?"))),
        }
    }

    async fn is_marked(&self) -> Result<bool> {
        let Some(bytes) = self.get(MARKER).await? else { return Ok(false) };
        let marker = serde_json::from_slice::<serde_json::Value>(&bytes).ok();
        match marker.and_then(|marker| marker["format"].as_u64()) {
            Some(FORMAT) => Ok(true),
            Some(format) => Err(Error::invalid(format!("{self} has format {format}, which needs a later Pinfold"))),
            None => {
                Err(Error::invalid(format!("{self}: {MARKER} is damaged; it must contain {{\"format\":{FORMAT}}}")))
            }
        }
    }

    pub(crate) fn failed<E: fmt::Display>(&self, action: &str) -> impl Fn(E) -> Error {
        move |error| {
            let text = self.secrets.iter().fold(error.to_string(), |text, secret| text.replace(secret, "…"));
            Error::unavailable(format!("{self}: {action}: {text}"))
        }
    }

    /// Returns `None` if the file does not exist.
    pub(crate) async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let download = async { self.store.get(&Path::from(path)).await?.bytes().await };
        match download.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. })
                if self.folder.is_none() =>
            {
                Err(Error::invalid(format!(
                    "{self}: the server refuses to read {path}; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the rights of this key"
                )))
            }
            Err(error) => Err(self.failed(&format!("read {path}"))(error)),
        }
    }

    pub(crate) async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.store.get_range(&Path::from(path), range).await.map_err(self.failed(&format!("read {path}")))
    }

    /// The file appears only when it is complete and durable.
    pub(crate) async fn put(&self, path: &str, bytes: Bytes) -> Result<()> {
        self.store.put(&Path::from(path), bytes.into()).await.map_err(self.failed(&format!("write {path}")))?;
        Ok(())
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        match self.store.delete(&Path::from(path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&format!("delete {path}"))(error)),
        }
    }

    /// The files directly in a folder, including those of other programs.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<File>> {
        Ok(self.listing(folder).await?.files)
    }

    async fn listing(&self, folder: &str) -> Result<Listing> {
        let action = format!("list {folder}/");
        if let Some(root) = &self.folder {
            // The listing of `object_store` fails at a name with a control character.
            let path = root.join(folder);
            let listed = tokio::task::spawn_blocking(move || list_folder(&path)).await;
            return listed.map_err(self.failed(&action))?.map_err(self.failed(&action));
        }

        let listed = self.store.list_with_delimiter(Some(&Path::from(folder))).await.map_err(self.failed(&action))?;
        let name = |path: &Path| path.filename().unwrap_or_default().to_owned();
        let mut listing = Listing { files: Vec::new(), folders: listed.common_prefixes.iter().map(name).collect() };
        for file in listed.objects {
            listing.files.push(File {
                name: name(&file.location),
                bytes: file.size,
                modified: file.last_modified.into(),
            });
        }
        Ok(listing)
    }

    /// Creates a folder that other users of this machine cannot read, even if they can read the target.
    pub(crate) fn create_private(&self, folder: &str) -> Result<()> {
        match &self.folder {
            Some(root) => create_private_folder(&root.join(folder)),
            None => Ok(()),
        }
    }

    /// Deletes what interrupted writes of packs have left in a folder.
    pub(crate) fn remove_unfinished_packs(&self) {
        let Some(root) = &self.folder else { return };
        let Ok(files) = std::fs::read_dir(root.join(PACKS)) else { return };
        for file in files.flatten() {
            if layout::is_unfinished_pack(&file.file_name().to_string_lossy()) {
                // The next attempt tries again.
                let _ = std::fs::remove_file(file.path());
            }
        }
    }
}

/// A folder that does not exist is empty.
fn list_folder(folder: &LocalPath) -> std::io::Result<Listing> {
    let mut listing = Listing::default();
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(listing),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // This follows links.
        match std::fs::metadata(entry.path()) {
            Ok(metadata) if metadata.is_dir() => listing.folders.push(name),
            Ok(metadata) => listing.files.push(File { name, bytes: metadata.len(), modified: metadata.modified()? }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound || layout::is_system_file(&name) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(listing)
}

/// A folder that exists keeps its permissions.
fn create_private_folder(folder: &LocalPath) -> Result<()> {
    let created = std::fs::DirBuilder::new().mode(0o700).recursive(true).create(folder);
    created.map_err(|error| Error::invalid(format!("create the folder {}: {error}", folder.display())))
}

/// Returns the store and its secrets. They come only from the environment, so that they are in no file of a peer.
fn s3(text: &str) -> Result<(Arc<dyn ObjectStore>, Vec<String>)> {
    let (bucket, prefix) = bucket_and_prefix(text)?;
    let variable =
        |names: &[&str]| names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()));
    let (Some(id), Some(key)) = (variable(&["AWS_ACCESS_KEY_ID"]), variable(&["AWS_SECRET_ACCESS_KEY"])) else {
        return Err(Error::invalid(format!("{text} needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")));
    };

    let mut builder = AmazonS3Builder::new()
        .with_http_connector(crate::http::Connector)
        .with_retry(RetryConfig { retry_timeout: RETRY_TIME, ..RetryConfig::default() })
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        .with_access_key_id(&id)
        .with_secret_access_key(&key)
        .with_region(variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned()));
    let mut secrets = vec![id, key];
    if let Some(token) = variable(&["AWS_SESSION_TOKEN"]) {
        builder = builder.with_token(&token);
        secrets.push(token);
    }

    if let Some(endpoint) = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]) {
        let url = reqwest::Url::parse(&endpoint)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https") && url.username().is_empty());
        let url = url.ok_or_else(|| {
            Error::invalid("AWS_ENDPOINT_URL must be like https://s3.example.org, without credentials")
        })?;
        builder = builder.with_endpoint(url.as_str().trim_end_matches('/')).with_allow_http(true);
    }

    let store = builder.build().map_err(|error| Error::invalid(format!("{text}: {error}")))?;
    Ok((Arc::new(PrefixStore::new(store, Path::from(prefix))), secrets))
}

fn bucket_and_prefix(text: &str) -> Result<(&str, &str)> {
    if text.contains(['@', '?']) {
        return Err(Error::invalid(
            "the target must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ));
    }
    let wrong = || {
        Error::invalid(format!(
            "{:?} is neither a folder nor s3://<bucket>/<prefix>; AWS_ENDPOINT_URL names the server",
            shorten(text)
        ))
    };
    let rest = text.strip_prefix(S3).ok_or_else(wrong)?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() {
        return Err(wrong());
    }
    Ok((bucket, prefix))
}
