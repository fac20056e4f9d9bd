//! Decides what a new version does to a name. Contains only pure functions.

use pinfold_common::model::names::{current, text};
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Name, NameVersion, PublishName, Shape};

use super::bursts::next_number;

/// Maximum number of versions that wait to be unpinned.
const MAX_RELEASED: usize = 1000;
const MAX_PREVIEWS: usize = 10;
/// The usual CIDs of an empty folder, for versions whose blocks nobody has read.
const EMPTY_FOLDERS: [&str; 3] = [
    "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn",
    "bafybeiczsscdsbs7ffqz55asqdf3smv6klcw3gofszvwlyarci47bgf354",
    "bafyaabakaieac",
];
const MAX_MESSAGE_BYTES: usize = 500;

/// A request without a CID is the rehearsal of an upload. It changes nothing, and fails if every CID would be refused.
pub fn publish(name: &mut Name, request: &PublishName, user: &str, now: Timestamp) -> Result<()> {
    if request.message.len() > MAX_MESSAGE_BYTES {
        let bytes = request.message.len();
        return Err(Error::invalid(format!("message: {bytes} bytes, at most {MAX_MESSAGE_BYTES} allowed")));
    }
    if let Some(expected) = &request.if_current
        && !may_be_repetition(name, request.cid(), CidBytes::of(expected))
    {
        check_current(name, CidBytes::of(expected))?;
    }
    if request.cid.is_empty() {
        return Ok(());
    }

    let is_restored = |version: &NameVersion| version.number == request.restores && version.cid == request.cid;
    let version = NameVersion {
        cid: request.cid.clone(),
        user: user.to_owned(),
        message: request.message.clone(),
        restores: if name.versions.iter().any(is_restored) { request.restores } else { 0 },
        settings: request.settings.clone(),
        is_empty: request.is_empty,
        shape: request.shape.clone().or_else(|| known_shape(name, request.cid())),
        ..NameVersion::default()
    };
    if request.preview {
        return add_preview(name, version, now);
    }
    if request.cid == current(name) {
        name.previews.retain(|preview| preview.cid != request.cid);
        super::bursts::close(name);
    }
    match name.pending.as_mut().filter(|pending| pending.cid == request.cid) {
        Some(pending) => {
            pending.settings = version.settings.or(pending.settings.take());
            Ok(())
        }
        None => propose(name, version, now),
    }
}

/// A rollback or a promotion does not say how its version was made.
fn known_shape(name: &Name, cid: &CidBytes) -> Option<Shape> {
    name.previews.iter().chain(&name.versions).find(|version| version.cid() == cid)?.shape.clone()
}

/// The CID to which the name points when it has moved.
fn newest(name: &Name) -> &CidBytes {
    name.pending.as_ref().or(name.versions.first()).map_or(CidBytes::EMPTY, |version| version.cid())
}

/// Whether the same request may have succeeded already, so that its condition no longer holds.
fn may_be_repetition(name: &Name, cid: &CidBytes, expected: &CidBytes) -> bool {
    if !cid.is_empty() {
        return cid == newest(name);
    }
    let mut history = name.pending.iter().chain(&name.versions).map(|version| version.cid());
    history.next().is_some() && history.next().unwrap_or(CidBytes::EMPTY) == expected
}

/// Fails unless `expected` is the CID of the current version, and no other one is pending.
fn check_current(name: &Name, expected: &CidBytes) -> Result<()> {
    let state = match (&name.pending, current(name)) {
        (None, current) if current == expected.as_slice() => return Ok(()),
        (Some(pending), _) => format!("is about to point to {}", text::cid(&pending.cid)),
        (None, []) => "has no version".to_owned(),
        (None, current) => format!("points to {}", text::cid(current)),
    };
    Err(Error::rejected(format!("nothing was published, because the name {} {state}", name.name)))
}

fn check_released(name: &Name) -> Result<()> {
    if name.released.len() >= MAX_RELEASED {
        return Err(Error::new(Code::Exhausted, "too many old versions wait to be unpinned; try again in a moment"));
    }
    Ok(())
}

/// Makes a version the pending one. The CID of the current version only cancels the pending one.
pub fn propose(name: &mut Name, version: NameVersion, now: Timestamp) -> Result<()> {
    check_released(name)?;
    let number = next_number(name);
    let is_new = version.cid != current(name);
    let is_empty = version.is_empty || EMPTY_FOLDERS.contains(&text::cid(&version.cid).as_str());
    name.pending = is_new.then(|| NameVersion { number, is_empty, time: Some(now.into()), kept: true, ..version });
    Ok(())
}

fn add_preview(name: &mut Name, version: NameVersion, now: Timestamp) -> Result<()> {
    check_released(name)?;
    name.previews.retain(|preview| preview.cid != version.cid);
    name.previews.insert(0, NameVersion { number: next_number(name), time: Some(now.into()), kept: true, ..version });
    name.previews.truncate(MAX_PREVIEWS);
    Ok(())
}
