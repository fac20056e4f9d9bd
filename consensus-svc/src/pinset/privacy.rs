//! Private content and peers that cannot keep it exclude each other. Contains only pure functions.

use std::collections::BTreeMap;

use pinfold_common::model::privacy::PRIVACY_VERSION;
use pinfold_common::model::privacy::has_private_request;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::Setting;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::upload_change::Change;

use super::tally::{Subject, Tallies};
use super::{PeerTable, View, versions};

/// The setting that says that something has been private. Other clusters are spared the look-ups for inherited privacy.
const USED_KEY: &str = "privacy.used";

pub fn mark_of_use() -> Setting {
    Setting { key: USED_KEY.to_owned(), value: "true".to_owned() }
}

pub fn was_used(settings: &BTreeMap<String, String>) -> bool {
    settings.contains_key(USED_KEY)
}

/// The setting that marks a peer whose disks may have private content that neither the pinset nor its removals list. A peer
/// gets it when it joins or restores, and its connector removes it.
fn unlisted_key(peer: &PeerBytes) -> String {
    format!("privacy.unlisted.{}", hex::encode(peer.as_slice()))
}

pub fn unlisted_mark(peer: &PeerBytes, has_unlisted: bool) -> Setting {
    Setting { key: unlisted_key(peer), value: if has_unlisted { "true" } else { "" }.to_owned() }
}

pub fn members_with_unlisted(settings: &BTreeMap<String, String>, peers: &PeerTable) -> Vec<PeerBytes> {
    let is_marked = |peer: &&PeerBytes| settings.contains_key(&unlisted_key(peer)) && !stores_in_kubo(settings, peer);
    peers.storing().map(|row| row.peer_id()).filter(is_marked).cloned().collect()
}

/// Whether a command makes something private.
pub fn is_used_by(command: &Kind) -> bool {
    match command {
        Kind::PutMany(many) | Kind::PutObjects(many) => {
            many.puts.iter().flat_map(|put| &put.pin).any(has_private_request)
        }
        Kind::SetName(set) => set.value.iter().any(|name| name.private),
        Kind::ChangeUploads(uploads) => {
            uploads.changes.iter().any(|change| matches!(&change.change, Some(Change::Keep(record)) if record.private))
        }
        _ => false,
    }
}

/// The setting that marks a peer whose content is in Kubo.
fn kubo_key(peer: &PeerBytes) -> String {
    format!("kubo.{}", hex::encode(peer.as_slice()))
}

pub fn kubo_mark(peer: &PeerBytes, stores_in_kubo: bool) -> Setting {
    Setting { key: kubo_key(peer), value: if stores_in_kubo { "true" } else { "" }.to_owned() }
}

pub fn stores_in_kubo(settings: &BTreeMap<String, String>, peer: &PeerBytes) -> bool {
    settings.contains_key(&kubo_key(peer))
}

/// Whether there are private requests or names.
pub fn exists(view: &View, tallies: &Tallies) -> bool {
    tallies.of(&Subject::Private).pins > 0 || view.names.values().any(|name| name.private)
}

/// A member that stores its blocks in Kubo.
pub fn member_with_kubo(settings: &BTreeMap<String, String>, peers: &PeerTable) -> Option<String> {
    peers.storing().find(|row| stores_in_kubo(settings, row.peer_id())).map(|row| peers.name(row.peer_id()).to_string())
}

/// Fails unless all members can keep private content.
pub fn check_members(settings: &BTreeMap<String, String>, peers: &PeerTable) -> Result<()> {
    let refuse = |error: Error| error.context("the content cannot be private");
    versions::check_members(settings, peers, PRIVACY_VERSION).map_err(refuse)?;
    let Some(peer) = member_with_kubo(settings, peers) else { return Ok(()) };
    let why =
        format!("{peer} stores its blocks in Kubo, which gives them to anybody; all peers need ipfs.backend embedded");
    Err(refuse(Error::new(Code::Incompatible, why)))
}
