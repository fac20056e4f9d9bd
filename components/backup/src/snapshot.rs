//! The pinset of one moment in a target: a manifest, an export of the pins, the users and the names. Each
//! file has a spare, because one bad sector in it would make all blocks useless.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufReader, BufWriter, Read as _, Seek as _, Write as _};

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;
use pinfold_common::formats::export::{Entry, Pins};
use pinfold_common::formats::json::{PinSource, PinWriter};
use pinfold_common::formats::pin_object::PinObjectLine;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::Pin;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::api::{ExportReply, ListNamesReply};
use pinfold_proto::types::Accounts;
use prost::Message as _;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;

use crate::layout;
use crate::lock::Lock;
use crate::target::{Target, is_withheld};

pub const FOLDER: &str = "backups";
const MANIFEST: &str = ".json";
const PINSET: &str = ".pinset.jsonl";
const USERS: &str = ".users.pb";
const NAMES: &str = ".names.pb";
const GAPS: &str = ".gaps.pb";
/// Follows the name of a file. The spare of a manifest begins with a line that contains the hash of the rest.
const SPARE: &str = ".spare";
/// Number of parts of a pinset that are uploaded in parallel.
const PARALLEL_PARTS: usize = 2;
const COPY_BUFFER_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub name: String,
    pub created: Timestamp,
    pub cluster_id: String,
    /// The log index of the pinset.
    pub index: u64,
    pub pins: u64,
    /// The sum of the sizes of the pins.
    pub size: u64,
    /// Blocks of pins that the cluster had lost.
    pub missing_blocks: u64,
    /// Blocks of pins that the cluster had never had in full.
    pub unfinished_blocks: u64,
    pub pinset_sha256: String,
    pub users_sha256: String,
    #[serde(default)]
    pub names: u64,
    /// Whether the names include their private keys.
    #[serde(default)]
    pub with_keys: bool,
    /// Empty if there are no names.
    #[serde(default)]
    pub names_sha256: String,
    /// The numbers of backups that were to be kept when this one was made.
    #[serde(default)]
    pub keep: usize,
    #[serde(default)]
    pub keep_weekly: usize,
    #[serde(default)]
    pub keep_monthly: usize,
    /// Empty if the backup lacks no block, or if 0.3.0 has made it.
    #[serde(default)]
    pub gaps_sha256: String,
    /// Higher than that of every backup that the target had before. 0 if 0.3.0 has made it.
    #[serde(default)]
    pub sequence: u64,
    /// The backups without a `sequence` that the target had before.
    #[serde(default)]
    pub follows: Vec<String>,
}

impl Manifest {
    pub fn is_complete(&self) -> bool {
        self.missing_blocks == 0
    }

    /// Records that this backup is newer than these.
    pub(crate) fn place_after(&mut self, earlier: &[Manifest]) {
        let highest = earlier.iter().map(|manifest| manifest.sequence).max().unwrap_or(0);
        self.sequence = highest.saturating_add(1);
        let unnumbered = earlier.iter().filter(|manifest| manifest.sequence == 0);
        self.follows = unnumbered.map(|manifest| manifest.name.clone()).collect();
    }

    pub(crate) fn has_gaps(&self) -> bool {
        self.missing_blocks > 0 || self.unfinished_blocks > 0
    }
}

/// The blocks that a backup has never had, each as a [`crate::pack::key`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct KnownGaps {
    /// The cluster had lost them.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub missing: Vec<Vec<u8>>,
    /// The cluster had never had their pins in full.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub unfinished: Vec<Vec<u8>>,
}

impl KnownGaps {
    pub fn all(&self) -> HashSet<Vec<u8>> {
        self.missing.iter().chain(&self.unfinished).cloned().collect()
    }
}

/// A snapshot whose pinset is in a temporary file.
pub struct Snapshot {
    pub manifest: Manifest,
    pub accounts: Accounts,
    pub names: ListNamesReply,
    /// `None` if their list is damaged, or if 0.3.0 has only counted them.
    pub(crate) gaps: Option<KnownGaps>,
    /// The damaged files whose spares have been read.
    pub(crate) replaced: Vec<String>,
    pinset: File,
}

fn failed(error: std::io::Error) -> Error {
    Error::internal(format!("use a temporary copy of the pinset: {error}"))
}

fn path(name: &str, suffix: &str) -> String {
    format!("{FOLDER}/{name}{suffix}")
}

/// Returns the name of the backup and the suffix, if Pinfold has written this file.
fn split_file_name(file: &str) -> Option<(&str, &str)> {
    let (name, suffix) = file.split_at(file.find('.')?);
    let kind = suffix.strip_suffix(SPARE).unwrap_or(suffix);
    let is_own = layout::is_backup_name(name) && [MANIFEST, PINSET, USERS, NAMES, GAPS].contains(&kind);
    is_own.then_some((name, suffix))
}

fn damaged(target: &Target, file: &str) -> Error {
    Error::internal(format!("{target}: {file} is damaged; choose another backup with --name"))
}

/// Reads a file that contains one message, and checks it against its hash in hexadecimal digits.
async fn fetch_message<M: prost::Message + Default>(target: &Target, file: String, sha256: &str) -> Result<M> {
    match target.get(&file).await? {
        Some(bytes) if hex::encode(crate::sha256(&bytes)) == sha256 => {
            M::decode(bytes).map_err(|_| damaged(target, &file))
        }
        Some(_) | None => Err(damaged(target, &file)),
    }
}

async fn fetch_pinset(target: &Target, file: String, sha256: &str) -> Result<File> {
    let download = target.store.get(&Path::from(file.as_str())).await;
    let mut download = download.map_err(|error| target.unreadable(&file, error))?.into_stream();
    let mut pinset = tempfile::tempfile_in(&target.scratch).map_err(failed)?;
    let mut hash = Context::new(&SHA256);
    while let Some(bytes) = download.try_next().await.map_err(target.failed("read the pinset"))? {
        hash.update(&bytes);
        pinset.write_all(&bytes).map_err(failed)?;
    }
    if hex::encode(hash.finish()) != sha256 {
        return Err(damaged(target, &file));
    }
    Ok(pinset)
}

/// Reads a file, or else its spare. In that case, it adds the file to `replaced`.
async fn either<T, F: Future<Output = Result<T>>>(
    file: String,
    replaced: &mut Vec<String>,
    fetch: impl Fn(String) -> F,
) -> Result<T> {
    let error = match fetch(file.clone()).await {
        Ok(content) => return Ok(content),
        Err(error) => error,
    };
    let content = fetch(format!("{file}{SPARE}")).await.map_err(|_| error)?;
    replaced.push(file);
    Ok(content)
}

async fn put_twice(target: &Target, file: &str, bytes: Vec<u8>) -> Result<()> {
    let bytes = Bytes::from(bytes);
    target.put(&format!("{file}{SPARE}"), bytes.clone()).await?;
    target.put(file, bytes).await
}

/// This makes a snapshot exist.
async fn store_manifest(target: &Target, manifest: &Manifest) -> Result<()> {
    let file = path(&manifest.name, MANIFEST);
    let text = serde_json::to_string_pretty(manifest).map_err(|error| Error::internal(error.to_string()))?;
    let hash = hex::encode(crate::sha256(text.as_bytes()));
    target.put(&format!("{file}{SPARE}"), format!("{hash}\n{text}").into()).await?;
    target.put(&file, text.into()).await
}

/// Prefers the spare, because only that has a checksum. Returns `None` if both are damaged.
async fn fetch_manifest(target: &Target, name: &str) -> Result<Option<Manifest>> {
    let file = path(name, MANIFEST);
    let parse = |bytes: &[u8]| serde_json::from_slice::<Manifest>(bytes).ok().filter(|manifest| manifest.name == name);
    if let Ok(Some(spare)) = target.get(&format!("{file}{SPARE}")).await
        && let Some((hash, text)) = str::from_utf8(&spare).ok().and_then(|spare| spare.split_once('\n'))
        && hex::encode(crate::sha256(text.as_bytes())) == hash
    {
        return Ok(parse(text.as_bytes()));
    }
    match target.get(&file).await {
        Ok(Some(bytes)) => Ok(parse(&bytes)),
        Ok(None) => Err(Error::not_found(format!("{target} has no file {file}"))),
        Err(error) if is_withheld(&error) => Err(error),
        Err(_) => target.check_present().await.map(|()| None),
    }
}

/// Returns the manifests in a target, the oldest first, and the names of those that are damaged.
pub async fn snapshots(target: &Target) -> Result<(Vec<Manifest>, Vec<String>)> {
    let mut manifests = Vec::<Manifest>::new();
    let mut damaged = Vec::new();
    for file in target.list(FOLDER).await? {
        let Some((name, MANIFEST)) = split_file_name(&file.name) else { continue };
        match fetch_manifest(target, name).await {
            Ok(Some(manifest)) => manifests.push(manifest),
            Ok(None) => damaged.push(path(name, MANIFEST)),
            // It has just expired.
            Err(error) if error.code == Code::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok((oldest_first(manifests), damaged))
}

/// Orders backups as they were added to the target. For one cluster, that is the order of its log, because a backup
/// reads the pinset while it has the lock.
fn oldest_first(manifests: Vec<Manifest>) -> Vec<Manifest> {
    let (mut numbered, unnumbered): (Vec<_>, Vec<_>) =
        manifests.into_iter().partition(|manifest| manifest.sequence > 0);
    numbered.sort_by_key(|manifest| manifest.sequence);

    let mut unplaced = by_log_and_clock(unnumbered);
    let mut ordered = Vec::new();
    for manifest in numbered {
        ordered.extend(unplaced.extract_if(.., |other| manifest.follows.contains(&other.name)));
        ordered.push(manifest);
    }
    ordered.extend(unplaced);
    ordered
}

/// Orders the backups of 0.3.0: those of one cluster by its log, and otherwise by their times.
fn by_log_and_clock(mut manifests: Vec<Manifest>) -> Vec<Manifest> {
    manifests.sort_by_key(|manifest| manifest.created);
    let mut positions: HashMap<String, Vec<usize>> = HashMap::new();
    for (position, manifest) in manifests.iter().enumerate() {
        positions.entry(manifest.cluster_id.clone()).or_default().push(position);
    }

    for of_one_cluster in positions.into_values() {
        let mut by_log: Vec<Manifest> = of_one_cluster.iter().map(|position| manifests[*position].clone()).collect();
        by_log.sort_by_key(|manifest| manifest.index);
        for (position, manifest) in of_one_cluster.into_iter().zip(by_log) {
            manifests[position] = manifest;
        }
    }
    manifests
}

/// Returns the backup with this name, or else the newest one.
pub async fn choose(target: &Target, name: Option<&str>) -> Result<Manifest> {
    let (mut manifests, damaged) = snapshots(target).await?;
    let advice = format!("see `ctl backup ls {target}`");
    if let Some(name) = name {
        let found = manifests.into_iter().find(|manifest| manifest.name == name);
        return found.ok_or_else(|| Error::not_found(format!("{target} has no backup {name:?}; {advice}")));
    }

    let newest = manifests.pop().ok_or_else(|| Error::not_found(format!("{target} has no finished backup")))?;
    // After a disaster, the newest backup may be that of a new, empty cluster.
    if !damaged.is_empty() || manifests.iter().any(|other| other.cluster_id != newest.cluster_id) {
        let why = if damaged.is_empty() { "backups of several clusters" } else { "a damaged backup" };
        return Err(Error::invalid(format!("{target} has {why}; choose one with --name, and {advice}")));
    }
    Ok(newest)
}

/// Deletes all files of snapshots other than these, including those of unfinished ones.
pub async fn delete_others(target: &Target, lock: &Lock, kept: &[Manifest]) -> Result<()> {
    let mut files = Vec::new();
    for file in target.list(FOLDER).await? {
        if let Some((name, suffix)) = split_file_name(&file.name)
            && !kept.iter().any(|manifest| manifest.name == name)
        {
            files.push(path(name, suffix));
        }
    }
    // A snapshot ends with its manifest.
    files.sort_by_key(|file| !file.ends_with(MANIFEST));
    for file in files {
        lock.delete(&file).await?;
    }
    Ok(())
}

impl Snapshot {
    /// Receives the pinset of a cluster.
    pub(crate) async fn take(target: &Target, mut export: BoxStream<'static, Result<ExportReply>>) -> Result<Snapshot> {
        let created = Timestamp::now();
        let name = format!("{}-{}", created.truncated().to_string().replace(':', "-"), &crate::random_name()[..4]);
        let mut manifest = Manifest { name, created, ..Manifest::default() };
        let mut file = BufWriter::new(tempfile::tempfile_in(&target.scratch).map_err(failed)?);
        let mut writer = PinWriter::default();
        let mut hash = Context::new(&SHA256);

        let mut accounts = None;
        let mut objects = 0;
        let mut expected_pins = 0;
        let mut expected_objects = 0;
        let mut names = ListNamesReply::default();
        while let Some(reply) = export.try_next().await? {
            let mut lines = Vec::new();
            for pin in &reply.pins {
                writer.append(&mut lines, pin, PinSource::Export)?;
                manifest.pins += 1;
                manifest.size = manifest.size.saturating_add(pin.size_bytes);
            }
            names.names.extend(reply.names);
            objects += reply.objects.len() as u64;
            for object in reply.objects {
                PinObjectLine::append(&mut lines, object)?;
            }
            hash.update(&lines);
            file.write_all(&lines).map_err(failed)?;

            manifest.index = reply.index;
            manifest.cluster_id = hex::encode(reply.cluster_id);
            accounts = reply.accounts.or(accounts);
            expected_pins = reply.total;
            expected_objects = reply.total_objects;
        }

        let accounts =
            accounts.ok_or_else(|| Error::rejected("the peer has not sent its users; it needs a newer release"))?;
        if manifest.pins != expected_pins || objects != expected_objects {
            return Err(Error::unavailable("the export of the pinset has ended early; try again"));
        }

        manifest.pinset_sha256 = hex::encode(hash.finish());
        manifest.users_sha256 = hex::encode(crate::sha256(&accounts.encode_to_vec()));
        manifest.names = names.names.len() as u64;
        manifest.with_keys = names.names.iter().any(|name| !name.key.is_empty());
        if manifest.names > 0 {
            manifest.names_sha256 = hex::encode(crate::sha256(&names.encode_to_vec()));
        }
        let pinset = file.into_inner().map_err(|error| failed(error.into_error()))?;
        Ok(Snapshot { manifest, accounts, names, gaps: None, replaced: Vec::new(), pinset })
    }

    pub(crate) fn set_gaps(&mut self, gaps: KnownGaps) {
        self.manifest.missing_blocks = gaps.missing.len() as u64;
        self.manifest.unfinished_blocks = gaps.unfinished.len() as u64;
        if gaps != KnownGaps::default() {
            self.manifest.gaps_sha256 = hex::encode(crate::sha256(&gaps.encode_to_vec()));
        }
        self.gaps = Some(gaps);
    }

    /// The blocks that this backup may lack without being incomplete, because the cluster did not have them either.
    pub(crate) fn unfinished(&self) -> HashSet<Vec<u8>> {
        let Some(gaps) = &self.gaps else { return HashSet::new() };
        let mut unfinished: HashSet<Vec<u8>> = gaps.unfinished.iter().cloned().collect();
        for cid in &gaps.missing {
            unfinished.remove(cid);
        }
        unfinished
    }

    /// False if the backup has gaps but no usable list of them. Every gap then counts as a loss.
    pub fn knows_its_gaps(&self) -> bool {
        self.gaps.is_some()
    }

    pub(crate) async fn store(&mut self, target: &Target) -> Result<()> {
        target.create_private(FOLDER)?;
        let name = self.manifest.name.clone();
        self.store_pinset(target, path(&name, PINSET)).await?;
        self.store_pinset(target, path(&name, PINSET) + SPARE).await?;
        put_twice(target, &path(&name, USERS), self.accounts.encode_to_vec()).await?;
        if self.manifest.names > 0 {
            put_twice(target, &path(&name, NAMES), self.names.encode_to_vec()).await?;
        }
        if let Some(gaps) = &self.gaps
            && !self.manifest.gaps_sha256.is_empty()
        {
            put_twice(target, &path(&name, GAPS), gaps.encode_to_vec()).await?;
        }
        store_manifest(target, &self.manifest).await
    }

    async fn store_pinset(&mut self, target: &Target, file: String) -> Result<()> {
        let upload = object_store::buffered::BufWriter::new(target.store.clone(), Path::from(file));
        let mut upload = upload.with_max_concurrency(PARALLEL_PARTS);
        let mut buffer = vec![0; COPY_BUFFER_BYTES];
        self.pinset.rewind().map_err(failed)?;
        loop {
            let length = self.pinset.read(&mut buffer).map_err(failed)?;
            if length == 0 {
                break;
            }
            upload.write_all(&buffer[..length]).await.map_err(target.failed("write the pinset"))?;
        }
        upload.shutdown().await.map_err(target.failed("write the pinset"))
    }

    pub async fn fetch(target: &Target, manifest: Manifest) -> Result<Snapshot> {
        let Manifest { name, pinset_sha256, users_sha256, names_sha256, gaps_sha256, .. } = &manifest;
        let mut replaced = Vec::new();
        let pinset =
            either(path(name, PINSET), &mut replaced, |file| fetch_pinset(target, file, pinset_sha256)).await?;
        let accounts =
            either(path(name, USERS), &mut replaced, |file| fetch_message(target, file, users_sha256)).await?;
        let names = if manifest.names > 0 {
            either(path(name, NAMES), &mut replaced, |file| fetch_message(target, file, names_sha256)).await?
        } else {
            ListNamesReply::default()
        };
        let gaps = if !manifest.has_gaps() {
            Some(KnownGaps::default())
        } else if gaps_sha256.is_empty() {
            None
        } else {
            either(path(name, GAPS), &mut replaced, |file| fetch_message(target, file, gaps_sha256)).await.ok()
        };
        Ok(Snapshot { manifest, accounts, names, gaps, replaced, pinset })
    }

    /// The pins in CID order, and then the pin objects, the oldest first.
    pub fn entries(&mut self) -> Result<impl Iterator<Item = Result<Entry>> + Send + '_> {
        self.pinset.rewind().map_err(failed)?;
        let mut entries = Pins::new(BufReader::new(&self.pinset), Factors { min: -1, max: -1 });
        Ok(std::iter::from_fn(move || entries.next_entry()))
    }

    pub fn pins(&mut self) -> Result<impl Iterator<Item = Result<Pin>> + Send + '_> {
        Ok(self.entries()?.map_while(|entry| match entry {
            Ok(Entry::Pin(pin)) => Some(Ok(*pin)),
            Ok(Entry::PinObject(_)) => None,
            Err(error) => Some(Err(error)),
        }))
    }

    /// The pins whose content the cluster has had, or the others.
    pub(crate) fn pins_that(&mut self, were_stored: bool) -> Result<impl Iterator<Item = Result<Pin>> + Send + '_> {
        Ok(self.pins()?.filter(move |pin| match pin {
            Ok(pin) => pin.stored == were_stored,
            Err(_) => true,
        }))
    }
}
