//! The place where backups are kept: a folder, or a bucket of S3.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path as LocalPath, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use parking_lot::Mutex;
use pinfold_common::model::content_backups::{new_disk_command, place_name, target_id};
use pinfold_common::{Code, Error, Result};
use pinfold_proto::types::ContentBackups;

use crate::{layout, s3};

/// The file that marks a target, and contains the version of its format.
const MARKER: &str = "pinfold-backups.json";
const FORMAT: u64 = 1;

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
    /// The files for which the server has been too busy since it has last handed out a pack.
    pub(crate) busy_files: Arc<Mutex<BTreeSet<String>>>,
}

/// What lies directly in a folder of a target.
#[derive(Default)]
struct Listing {
    files: Vec<File>,
    folders: Vec<String>,
}

pub(crate) struct File {
    pub name: String,
    /// `None` if the disk cannot tell.
    pub bytes: Option<u64>,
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
        if text.contains("://") { s3::Address::parse(text).map(drop) } else { check_folder_name(text) }
    }

    /// Opens a target that has been used before.
    pub async fn open(text: &str, scratch: &LocalPath) -> Result<Target> {
        let target = Target::connect(text, scratch).await?;
        if !target.is_marked().await? {
            return Err(Error::not_found(format!("{target} contains no backups: it has no file {MARKER}")));
        }
        Ok(target)
    }

    /// Opens a target, or starts one in an empty place.
    pub async fn create(text: &str, scratch: &LocalPath) -> Result<Target> {
        Target::check_name(text)?;
        if !text.contains("://") {
            create_private_folder(LocalPath::new(text))?;
        }
        let target = Target::connect(text, scratch).await?;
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

    /// Like [`Target::create`], but fails with `NotFound` if the cluster remembers backups in a target that is now empty.
    pub async fn for_push(text: &str, scratch: &LocalPath, known: &ContentBackups) -> Result<Target> {
        let spellings = [text.to_owned(), real_name(text)];
        let Some(used) = spellings.iter().find(|name| known.used_targets.contains(&target_id(name))) else {
            return Target::create(text, scratch).await;
        };
        match Target::open(text, scratch).await {
            Err(error) if error.code == Code::NotFound => Err(Error::not_found(format!(
                "{text} has had backups, but they are gone ({error}); mount its disk, or run `{}` if the disk is new",
                new_disk_command(used)
            ))),
            opened => opened,
        }
    }

    async fn connect(text: &str, scratch: &LocalPath) -> Result<Target> {
        let name = text.to_owned();
        let scratch = scratch.to_owned();
        if text.contains("://") {
            let s3::Connection { store, escaped_store, secrets } =
                s3::Address::parse(text)?.connect(|name| std::env::var(name).ok())?;
            let target = Target { store, busy_files: Arc::default(), name, folder: None, secrets, scratch };
            return match escaped_store {
                Some(store) => target.or_escaped(store).await,
                None => Ok(target),
            };
        }
        check_folder_name(text)?;
        let store = LocalFileSystem::new_with_prefix(text);
        let store = store
            .map_err(|error| Error::not_found(format!("open {text}: {}", pinfold_common::error::root_cause(&error))))?;
        let store = Arc::new(store.with_fsync(true));
        Ok(Target { store, busy_files: Arc::default(), name, folder: Some(text.into()), secrets: Vec::new(), scratch })
    }

    /// A prefix in the bucket of a server on this machine.
    #[cfg(test)]
    pub(crate) fn in_test_bucket(endpoint: &str) -> Result<Target> {
        let name = "s3://bucket/a";
        let s3::Connection { store, secrets, .. } = s3::Address::parse(name)?.connect(|variable| match variable {
            "AWS_ENDPOINT_URL" => Some(endpoint.to_owned()),
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("tester".to_owned()),
            _ => None,
        })?;
        Ok(Target {
            store,
            busy_files: Arc::default(),
            name: name.to_owned(),
            folder: None,
            secrets,
            scratch: std::env::temp_dir(),
        })
    }

    /// Returns the target that 0.3.0 has made for the same name, if there is one.
    async fn or_escaped(self, store: Arc<dyn ObjectStore>) -> Result<Target> {
        let escaped = Target { store, ..self.clone() };
        match escaped.get(MARKER).await {
            Ok(Some(_)) => Ok(escaped),
            // A key may have rights only for the prefix as it is typed.
            Err(error) if error.code != Code::InvalidArgument => Err(error),
            Ok(None) | Err(_) => Ok(self),
        }
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Tells a file that cannot be read from a server that is down, or a disk that is gone.
    pub(crate) async fn check_present(&self) -> Result<()> {
        if !self.is_marked().await? {
            return Err(Error::unavailable(format!("{self} has vanished; is its disk mounted?")));
        }
        Ok(())
    }

    /// A damaged marker counts, because the backups may be intact.
    async fn is_marked(&self) -> Result<bool> {
        let bytes = match self.get(MARKER).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(false),
            Err(_) if self.folder.as_ref().is_some_and(|folder| folder.join(MARKER).is_file()) => return Ok(true),
            Err(error) => return Err(error),
        };
        let marker = serde_json::from_slice::<serde_json::Value>(&bytes).ok();
        match marker.and_then(|marker| marker["format"].as_u64()) {
            Some(format) if format > FORMAT => {
                Err(Error::invalid(format!("{self} has format {format} in {MARKER}, which needs a later Pinfold")))
            }
            Some(_) | None => Ok(true),
        }
    }

    pub(crate) fn failed<E: fmt::Display>(&self, action: &str) -> impl Fn(E) -> Error {
        move |error| {
            let text =
                self.secrets.iter().fold(s3::explain(&error.to_string()), |text, secret| text.replace(secret, "…"));
            Error::unavailable(format!("{self}: {action}: {text}"))
        }
    }

    /// Returns `None` if the file does not exist.
    pub(crate) async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let download = async { self.store.get(&Path::from(path)).await?.bytes().await };
        match download.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) if s3::is_archived(&error) => Err(self.unreadable(path, error)),
            Err(
                error @ (object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. }),
            ) if self.folder.is_none() => {
                let refusal = self.failed(&format!("read {path}"))(error).message;
                Err(Error::invalid(format!(
                    "{refusal}; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the rights of this key"
                )))
            }
            Err(error) => Err(self.unreadable(path, error)),
        }
    }

    pub(crate) async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.store.get_range(&Path::from(path), range).await.map_err(|error| self.unreadable(path, error))
    }

    /// Describes a failed read. [`is_withheld`] says whether the result rules out damage as the cause.
    pub(crate) fn unreadable(&self, path: &str, error: object_store::Error) -> Error {
        let failure = self.failed(&format!("read {path}"))(&error);
        if s3::is_archived(&error) {
            return Error::rejected(format!(
                "{failure}; the file is in an archive storage class; restore it with the tools of your provider, and try again"
            ));
        }
        if s3::is_busy(&error) { Error::new(Code::Exhausted, failure.message) } else { failure }
    }

    /// The file appears only when it is complete and durable.
    pub(crate) async fn put(&self, path: &str, bytes: Bytes) -> Result<()> {
        let Err(error) = self.store.put(&Path::from(path), bytes.into()).await else { return Ok(()) };
        let failure = self.failed(&format!("write {path}"))(&error);
        Err(if is_disk_full(&error) { Error::new(Code::StorageFull, failure.message) } else { failure })
    }

    /// `None` for S3, and if the file system does not tell.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.folder.as_ref()?).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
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
        // Web consoles create a folder as an empty object with the name of that folder.
        for file in listed.objects.into_iter().filter(|file| file.location != Path::from(folder)) {
            listing.files.push(File {
                name: name(&file.location),
                bytes: Some(file.size),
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
        let Ok(files) = std::fs::read_dir(root.join(layout::PACKS)) else { return };
        for file in files.flatten() {
            if layout::is_unfinished_pack(&file.file_name().to_string_lossy()) {
                // The next attempt tries again.
                let _ = std::fs::remove_file(file.path());
            }
        }
    }
}

/// Whether a read has failed because the server does not hand out the file now. That says nothing about damage.
pub(crate) fn is_withheld(error: &Error) -> bool {
    matches!(error.code, Code::Rejected | Code::Exhausted)
}

fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut kinds = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind);
    kinds.any(|kind| matches!(kind, std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded))
}

/// Follows `..` and links in that part of a folder's name which exists.
fn real_name(text: &str) -> String {
    let path = PathBuf::from(place_name(text));
    let real = |existing: &LocalPath| Some(existing.canonicalize().ok()?.join(path.strip_prefix(existing).ok()?));
    path.ancestors().find_map(real).map_or_else(|| text.to_owned(), |real| real.to_string_lossy().into_owned())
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
            Ok(metadata) => {
                listing.files.push(File { name, bytes: Some(metadata.len()), modified: metadata.modified()? })
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(_) => listing.files.push(File { name, bytes: None, modified: SystemTime::now() }),
        }
    }
    Ok(listing)
}

/// A folder that exists keeps its permissions.
fn create_private_folder(folder: &LocalPath) -> Result<()> {
    let created = std::fs::DirBuilder::new().mode(0o700).recursive(true).create(folder);
    created.map_err(|error| Error::invalid(format!("create the folder {}: {error}", folder.display())))
}

/// Refuses what restic, rsync or scp would take for another machine. A backup must not silently stay on this one.
fn check_folder_name(text: &str) -> Result<()> {
    let first = text.split('/').next().unwrap_or_default();
    // 0.3.0 has made such folders.
    if !first.contains(':') || LocalPath::new(text).join(MARKER).exists() {
        return Ok(());
    }
    Err(Error::invalid(
        "the target looks like another machine: write s3://<bucket>/<prefix> for S3, mount any other server as a \
         folder, or begin a folder that has a colon in its name with ./",
    ))
}
