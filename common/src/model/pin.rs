//! Pins and pin requests, and their conversion to and from protobuf. The JSON format is in `json`.

use std::collections::BTreeMap;

use multiaddr::Multiaddr;
use pinfold_proto::{api, types};

pub use pinfold_base::{Exposure, PinMode, Privacy};

use crate::ids::{Cid, PeerId, cid_from_bytes, optional_cid, peers_from_bytes, peers_to_bytes};
use crate::telemetry::trace::Cause;
use crate::time::Timestamp;
use crate::{Error, Result};

/// Maximum length of a pin's name. IPFS Cluster has no such limit, but Pinfold stores names in the Raft log.
pub const MAX_NAME_BYTES: usize = 1024;
/// Maximum number of metadata entries per pin.
pub const MAX_METADATA_ENTRIES: usize = 1024;
/// Maximum total length of all metadata keys and values of a pin.
pub const MAX_METADATA_BYTES: usize = 16 * 1024;
pub const MAX_ORIGINS: usize = 64;
/// Maximum length of an origin in binary form.
const MAX_ORIGIN_BYTES: usize = 1024;
pub const MAX_USER_ALLOCATIONS: usize = 256;
pub const MAX_REQUEST_KEY_BYTES: usize = 64;
/// Maximum length of a user name that is stored with a pin.
pub const MAX_USER_BYTES: usize = 64;
/// Maximum number of owners that a pin lists by name. A cluster has fewer users.
pub const MAX_OWNERS: usize = 2000;
/// The end of the year 9999, as Unix time. The API cannot represent later times.
const MAX_EXPIRY_SECONDS: i64 = 253_402_300_799;

/// Pinfold itself creates only `Data` pins. The other types exist for pinsets imported from IPFS Cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PinType {
    /// Unknown type.
    Bad,
    #[default]
    Data,
    Meta,
    ClusterDag,
    Shard,
}

impl PinType {
    pub const fn name(self) -> &'static str {
        match self {
            PinType::Bad => "bad-type",
            PinType::Data => "pin",
            PinType::Meta => "meta-pin",
            PinType::ClusterDag => "clusterdag-pin",
            PinType::Shard => "shard-pin",
        }
    }

    pub fn from_name(name: &str) -> PinType {
        match name {
            "pin" => PinType::Data,
            "meta-pin" => PinType::Meta,
            "clusterdag-pin" => PinType::ClusterDag,
            "shard-pin" => PinType::Shard,
            _ => PinType::Bad,
        }
    }

    pub const fn to_proto(self) -> types::PinType {
        match self {
            PinType::Bad => types::PinType::Bad,
            PinType::Data => types::PinType::Data,
            PinType::Meta => types::PinType::Meta,
            PinType::ClusterDag => types::PinType::ClusterDag,
            PinType::Shard => types::PinType::Shard,
        }
    }

    pub fn from_proto(number: i32) -> PinType {
        match types::PinType::try_from(number) {
            Ok(types::PinType::Data) => PinType::Data,
            Ok(types::PinType::Meta) => PinType::Meta,
            Ok(types::PinType::ClusterDag) => PinType::ClusterDag,
            Ok(types::PinType::Shard) => PinType::Shard,
            Ok(types::PinType::Bad) | Err(_) => PinType::Bad,
        }
    }

    /// Parses the comma-separated `filter` parameter of `GET /allocations`. An empty result means all types. As in IPFS
    /// Cluster, unknown names are ignored if at least one name is known.
    pub fn parse_filter(text: &str) -> Result<Vec<PinType>> {
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let names: Vec<&str> = text.split(',').collect();
        if names.iter().any(|name| name.is_empty() || *name == "all") {
            return Ok(Vec::new());
        }
        let known: Vec<PinType> =
            names.into_iter().map(PinType::from_name).filter(|kind| *kind != PinType::Bad).collect();
        if known.is_empty() { Err(Error::invalid("invalid filter value")) } else { Ok(known) }
    }
}

/// Checks the depth of a pin. A data pin is either recursive (-1) or direct (0), because IPFS nodes support nothing
/// else. The other pin types of IPFS Cluster use `max_depth` differently.
pub fn check_depth(kind: PinType, max_depth: i32) -> Result<()> {
    match (kind, max_depth) {
        (PinType::Data, -1 | 0) | (PinType::Bad | PinType::Meta | PinType::ClusterDag | PinType::Shard, _) => Ok(()),
        (PinType::Data, other) => Err(Error::invalid(format!("max_depth: {other} is neither -1 nor 0"))),
    }
}

/// The options that users choose for a pin.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PinOptions {
    /// Minimum number of copies. -1 means a copy on every peer. In requests, 0 means the configured default.
    pub replication_factor_min: i32,
    pub replication_factor_max: i32,
    pub name: String,
    pub shard_size_bytes: u64,
    pub metadata: BTreeMap<String, String>,
    /// CID of the pin from which the options were copied, for example by `ctl pin update`.
    pub pin_update: Option<Cid>,
    /// When the pin expires. Not set if it never expires.
    pub expire_at: Timestamp,
    pub origins: Vec<Multiaddr>,
    /// `None` in a request that inherits its privacy, and in a public pin.
    pub privacy: Option<Privacy>,
}

impl PinOptions {
    /// Whether all peers pin the content.
    pub fn is_everywhere(&self) -> bool {
        self.replication_factor_min == -1 && self.replication_factor_max == -1
    }

    /// Whether the pin has expired. As in IPFS Cluster, an expiry time at the Unix epoch means never.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        !self.expire_at.is_unset() && self.expire_at.seconds != 0 && self.expire_at < now
    }
}

/// An entry of the pinset.
#[derive(Clone, Debug, PartialEq)]
pub struct Pin {
    pub cid: Cid,
    pub kind: PinType,
    /// Pin mode, as a depth: -1 for recursive, 0 for direct.
    pub max_depth: i32,
    pub options: PinOptions,
    /// Peers that pin the content. Empty if all peers pin it.
    pub allocations: Vec<PeerId>,
    /// Former allocations, which keep their copies until the new copies are confirmed.
    pub leaving: Vec<PeerId>,
    pub reference: Option<Cid>,
    pub timestamp: Timestamp,
    /// Log index of the last change.
    pub revision: u64,
    /// Users who asked for this pin; see `types.v1.Pin`.
    pub owners: Vec<String>,
    /// What the owners have asked for, as far as it differs from the options.
    pub owner_options: Vec<types::OwnerOptions>,
    /// Whether the cluster has ever had a complete copy.
    pub stored: bool,
    /// The size of the content; see `types.v1.Pin`.
    pub size_bytes: u64,
    pub measured: bool,
    /// Name of the uploaded file or folder.
    pub file_name: String,
    pub asks_network: bool,
}

/// Returns the size of a pin's content, if it is known.
pub fn known_size(pin: &types::Pin) -> Option<u64> {
    /// The beginning of a CID that contains its data and has no links: version 1, raw, and the identity hash.
    const INLINE: [u8; 3] = [1, 0x55, 0];
    let has_no_blocks = pin.cid.starts_with(&INLINE) || pin.r#type() == types::PinType::Meta;
    (pin.measured || has_no_blocks).then_some(pin.size_bytes)
}

/// The name by which people recognise a pin: its own, or else that of the uploaded file.
pub fn label(pin: &types::Pin) -> &str {
    match &pin.options {
        Some(options) if !options.name.is_empty() => &options.name,
        Some(_) | None => &pin.file_name,
    }
}

impl Pin {
    pub fn mode(&self) -> PinMode {
        PinMode::of_depth(self.max_depth)
    }

    /// Whether `peer` should have no copy of the pin. Peers in `leaving` should still have a copy.
    pub fn is_remote_for(&self, peer: &PeerId) -> bool {
        !self.options.is_everywhere() && !self.allocations.contains(peer) && !self.leaving.contains(peer)
    }
}

/// A request to pin a CID. Defaults are not applied yet.
#[derive(Clone, Debug, PartialEq)]
pub struct PinRequest {
    pub cid: Cid,
    pub kind: PinType,
    pub max_depth: i32,
    pub options: PinOptions,
    /// Peers that the user prefers. They are chosen if possible.
    pub user_allocations: Vec<PeerId>,
    /// For uploads: peers that were chosen to hold the pin.
    pub allocations: Vec<PeerId>,
    /// For uploads: where the blocks are.
    pub upload: Option<types::Upload>,
    /// Options that keep their values if the CID is already pinned.
    pub kept: types::Kept,
    /// The user who sent the request. `None` if the request came without authentication.
    pub requester: Option<types::Requester>,
    /// Set if the request comes from the Pinning Service API.
    pub object: Option<types::ObjectRequest>,
    pub cause: Cause,
    /// A pin from a backup, which is added with its owners unless the CID is pinned.
    pub saved: Option<Box<types::Pin>>,
    /// Whether the requests of `saved` are added even if the CID is pinned.
    pub is_undo: bool,
    /// Applies unless the options or an earlier request decide.
    pub default_privacy: Privacy,
    /// Whether the cluster has had the content, so that a private pin need not ask other IPFS nodes.
    pub is_known: bool,
    /// Whether nothing was looked up for `default_privacy`. The leader refuses the request if anything was ever private.
    pub assumes_no_private: bool,
}

impl PinRequest {
    /// Creates a request with default options. If the CID is already pinned, all its options are replaced.
    pub fn new(cid: Cid) -> PinRequest {
        PinRequest {
            cid,
            kind: PinType::Data,
            max_depth: -1,
            options: PinOptions::default(),
            user_allocations: Vec::new(),
            allocations: Vec::new(),
            upload: None,
            kept: types::Kept::default(),
            requester: None,
            object: None,
            cause: Cause::default(),
            saved: None,
            is_undo: false,
            default_privacy: Privacy::Public,
            is_known: false,
            assumes_no_private: false,
        }
    }
}

impl From<PinOptions> for types::PinOptions {
    fn from(options: PinOptions) -> types::PinOptions {
        types::PinOptions {
            replication_factor_min: options.replication_factor_min,
            replication_factor_max: options.replication_factor_max,
            name: options.name,
            shard_size_bytes: options.shard_size_bytes,
            metadata: options.metadata.into_iter().map(|(key, value)| types::KeyValue { key, value }).collect(),
            pin_update: options.pin_update.map(|cid| cid.to_bytes()).unwrap_or_default(),
            expire_at_seconds: if options.expire_at.is_unset() { 0 } else { options.expire_at.seconds },
            origins: options.origins.iter().map(|origin| origin.to_vec()).collect(),
            private: options.privacy.map(Privacy::is_private),
        }
    }
}

impl TryFrom<types::PinOptions> for PinOptions {
    type Error = Error;

    fn try_from(options: types::PinOptions) -> Result<PinOptions> {
        if options.name.len() > MAX_NAME_BYTES {
            return Err(Error::invalid(format!(
                "name: {} bytes, at most {MAX_NAME_BYTES} allowed",
                options.name.len()
            )));
        }
        check_metadata(options.metadata.iter().map(|entry| (entry.key.as_str(), entry.value.as_str())))?;
        if options.expire_at_seconds > MAX_EXPIRY_SECONDS {
            return Err(Error::invalid("expire_at: after the year 9999"));
        }
        if options.origins.len() > MAX_ORIGINS {
            return Err(Error::invalid(format!(
                "origins: {} given, at most {MAX_ORIGINS} allowed",
                options.origins.len()
            )));
        }
        if let Some(longest) = options.origins.iter().map(Vec::len).max().filter(|bytes| *bytes > MAX_ORIGIN_BYTES) {
            return Err(Error::invalid(format!(
                "origins: the longest has {longest} bytes, but each may have at most {MAX_ORIGIN_BYTES}"
            )));
        }
        let origins = options
            .origins
            .into_iter()
            .map(|bytes| Multiaddr::try_from(bytes).map_err(|error| Error::invalid(format!("origins: {error}"))))
            .collect::<Result<_>>()?;
        Ok(PinOptions {
            replication_factor_min: options.replication_factor_min,
            replication_factor_max: options.replication_factor_max,
            name: options.name,
            shard_size_bytes: options.shard_size_bytes,
            metadata: options.metadata.into_iter().map(|entry| (entry.key, entry.value)).collect(),
            pin_update: optional_cid(&options.pin_update).map_err(|error| error.context("pin_update"))?,
            expire_at: match options.expire_at_seconds {
                0 => Timestamp::default(),
                seconds => Timestamp::from_seconds(seconds),
            },
            origins,
            privacy: options.private.map(Privacy::of),
        })
    }
}

/// Checks the size of a pin's metadata, which is stored in the Raft log.
pub fn check_metadata<'a>(entries: impl Iterator<Item = (&'a str, &'a str)>) -> Result<()> {
    let mut count = 0;
    let mut bytes = 0;
    for (key, value) in entries {
        count += 1;
        bytes += key.len() + value.len();
    }
    if count > MAX_METADATA_ENTRIES {
        return Err(Error::invalid(format!("metadata: {count} entries, at most {MAX_METADATA_ENTRIES} allowed")));
    }
    if bytes > MAX_METADATA_BYTES {
        return Err(Error::invalid(format!("metadata: {bytes} bytes, at most {MAX_METADATA_BYTES} allowed")));
    }
    Ok(())
}

/// Whether a text is short enough for the owner of a pin, which is a user or one of the user's names.
pub fn is_owner(owner: &str) -> bool {
    crate::model::pin_owner::fits(owner, MAX_USER_BYTES)
}

/// Checks the name of the user who sent a request, because the name is stored with the pin.
pub fn check_requester(requester: Option<types::Requester>) -> Result<Option<types::Requester>> {
    match &requester {
        Some(types::Requester { user, .. }) if user.is_empty() || !is_owner(user) => {
            Err(Error::invalid(format!("requester: the user name must have 1 to {MAX_USER_BYTES} bytes")))
        }
        Some(_) | None => Ok(requester),
    }
}

impl From<Pin> for types::Pin {
    fn from(pin: Pin) -> types::Pin {
        types::Pin {
            cid: pin.cid.to_bytes(),
            r#type: pin.kind.to_proto() as i32,
            max_depth: pin.max_depth,
            options: Some(pin.options.into()),
            allocations: peers_to_bytes(&pin.allocations),
            leaving: peers_to_bytes(&pin.leaving),
            reference: pin.reference.map(|cid| cid.to_bytes()).unwrap_or_default(),
            timestamp: Some(pin.timestamp.into()),
            revision: pin.revision,
            owners: pin.owners,
            owner_options: pin.owner_options,
            stored: pin.stored,
            size_bytes: pin.size_bytes,
            measured: pin.measured,
            file_name: pin.file_name,
            asks_network: pin.asks_network,
            metered: false,
            objects: 0,
            root_bytes: None,
            root_holders: Vec::new(),
        }
    }
}

impl TryFrom<types::Pin> for Pin {
    type Error = Error;

    fn try_from(pin: types::Pin) -> Result<Pin> {
        Ok(Pin {
            cid: cid_from_bytes(&pin.cid)?,
            kind: PinType::from_proto(pin.r#type),
            max_depth: pin.max_depth,
            options: pin.options.unwrap_or_default().try_into()?,
            allocations: peers_from_bytes(&pin.allocations).map_err(|error| error.context("allocations"))?,
            leaving: peers_from_bytes(&pin.leaving).map_err(|error| error.context("leaving"))?,
            reference: optional_cid(&pin.reference).map_err(|error| error.context("reference"))?,
            timestamp: pin.timestamp.map(Timestamp::from).unwrap_or_default(),
            revision: pin.revision,
            owners: pin.owners,
            owner_options: pin.owner_options,
            stored: pin.stored,
            size_bytes: pin.size_bytes,
            measured: pin.measured,
            file_name: pin.file_name,
            asks_network: pin.asks_network,
        })
    }
}

impl From<PinRequest> for types::PinRequest {
    fn from(request: PinRequest) -> types::PinRequest {
        types::PinRequest {
            cid: request.cid.to_bytes(),
            r#type: request.kind.to_proto() as i32,
            max_depth: request.max_depth,
            options: Some(request.options.into()),
            user_allocations: peers_to_bytes(&request.user_allocations),
            allocations: peers_to_bytes(&request.allocations),
            kept: Some(request.kept),
            requester: request.requester,
            cause: request.cause.to_bytes(),
            object: request.object,
            upload: request.upload,
            saved: request.saved.map(|pin| *pin),
            is_undo: request.is_undo,
            private_by_default: request.default_privacy.is_private(),
            is_known: request.is_known,
            assumes_no_private: request.assumes_no_private,
        }
    }
}

impl TryFrom<types::PinRequest> for PinRequest {
    type Error = Error;

    fn try_from(request: types::PinRequest) -> Result<PinRequest> {
        if request.user_allocations.len() > MAX_USER_ALLOCATIONS {
            return Err(Error::invalid(format!(
                "user_allocations: {} given, at most {MAX_USER_ALLOCATIONS} allowed",
                request.user_allocations.len()
            )));
        }
        Ok(PinRequest {
            cid: cid_from_bytes(&request.cid)?,
            kind: PinType::from_proto(request.r#type),
            max_depth: request.max_depth,
            options: request.options.unwrap_or_default().try_into()?,
            user_allocations: peers_from_bytes(&request.user_allocations)
                .map_err(|error| error.context("user_allocations"))?,
            allocations: peers_from_bytes(&request.allocations).map_err(|error| error.context("allocations"))?,
            kept: request.kept.unwrap_or_default(),
            requester: check_requester(request.requester)?,
            cause: Cause::from_bytes(&request.cause),
            object: request.object,
            upload: request.upload,
            saved: request.saved.map(Box::new),
            is_undo: request.is_undo,
            default_privacy: Privacy::of(request.private_by_default),
            is_known: request.is_known,
            assumes_no_private: request.assumes_no_private,
        })
    }
}

impl From<PinRequest> for api::PinRequest {
    fn from(request: PinRequest) -> api::PinRequest {
        let kept = request.kept;
        let types::PinRequest { cid, max_depth, options, user_allocations, .. } = request.into();
        let options = options.unwrap_or_default();
        api::PinRequest {
            cid,
            max_depth: (!kept.max_depth).then_some(max_depth),
            replication_factor_min: (!kept.replication_factor_min).then_some(options.replication_factor_min),
            replication_factor_max: (!kept.replication_factor_max).then_some(options.replication_factor_max),
            name: (!kept.name).then_some(options.name),
            expire_at_seconds: (!kept.expire_at).then_some(options.expire_at_seconds),
            metadata: options.metadata,
            clear_metadata: !kept.metadata,
            origins: (!kept.origins).then_some(api::Origins { addresses: options.origins }),
            pin_update: options.pin_update,
            user_allocations,
            inherit: kept.inherit,
            owner: None,
            private: options.private,
        }
    }
}

impl TryFrom<api::PinRequest> for PinRequest {
    type Error = Error;

    fn try_from(request: api::PinRequest) -> Result<PinRequest> {
        let kept = types::Kept {
            max_depth: request.max_depth.is_none(),
            replication_factor_min: request.replication_factor_min.is_none(),
            replication_factor_max: request.replication_factor_max.is_none(),
            name: request.name.is_none(),
            shard_size_bytes: true,
            metadata: !request.clear_metadata,
            expire_at: request.expire_at_seconds.is_none(),
            origins: request.origins.is_none(),
            inherit: request.inherit,
        };
        let options = types::PinOptions {
            replication_factor_min: request.replication_factor_min.unwrap_or_default(),
            replication_factor_max: request.replication_factor_max.unwrap_or_default(),
            name: request.name.unwrap_or_default(),
            shard_size_bytes: 0,
            metadata: request.metadata,
            pin_update: request.pin_update,
            expire_at_seconds: request.expire_at_seconds.unwrap_or_default(),
            origins: request.origins.unwrap_or_default().addresses,
            private: request.private,
        };
        let whole = types::PinRequest {
            cid: request.cid,
            r#type: types::PinType::Data as i32,
            max_depth: request.max_depth.unwrap_or(PinMode::Recursive.depth()),
            options: Some(options),
            user_allocations: request.user_allocations,
            allocations: Vec::new(),
            kept: Some(kept),
            requester: request.owner.map(|user| types::Requester { user, ..types::Requester::default() }),
            cause: Vec::new(),
            object: None,
            upload: None,
            saved: None,
            is_undo: false,
            private_by_default: false,
            is_known: false,
            assumes_no_private: false,
        };
        whole.try_into()
    }
}
