//! The messages that both kinds of upload have: the options and the result.

use std::time::Duration;

use ipfs_unixfs::{Attributes, Layout, Mtime, Profile};
use pinfold_common::ids::peers_from_bytes;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::pin::{MAX_USER_ALLOCATIONS, PinOptions};
use pinfold_common::model::reservation::MAX_DESCRIPTION_BYTES;
use pinfold_common::{Error, Result};
use pinfold_proto::{api, types};

use super::super::check_key;
use crate::operations::add::{AddParams, Done, Format, LinkLimits, Placing, Reports, Shape, WithoutRoots};

/// Timeout for a client that sends no data.
pub(super) const STALL_DEADLINE: Duration = Duration::from_secs(120);

pub(super) fn done(done: Done) -> api::Done {
    let failed = done.failed.into_iter().map(|(peer, error)| api::FailedDestination { peer: peer.to_bytes(), error });
    api::Done {
        pin: done.pin.map(Into::into),
        root: done.root.to_bytes(),
        failed: failed.collect(),
        request: done.change.request,
        earlier_request: done.change.earlier_request,
        other_roots: done.change.other_roots,
        more_pinned_roots: done.change.more_pinned_roots,
    }
}

pub(super) fn params(options: api::AddOptions) -> Result<AddParams> {
    check_key(&options.request_key)?;
    if options.user_allocations.len() > MAX_USER_ALLOCATIONS {
        return Err(Error::invalid(format!("user_allocations: more than {MAX_USER_ALLOCATIONS}")));
    }
    let (pin, kept) = pin_options(options.pin.unwrap_or_default())?;
    let profile = Profile::parse(&options.profile)?;
    Ok(AddParams {
        description: options.description[..options.description.floor_char_boundary(MAX_DESCRIPTION_BYTES)].to_owned(),
        reports_change: options.report_change,
        placing: Placing {
            expected_bytes: options.expected_bytes,
            local: options.local,
            user_allocations: peers_from_bytes(&options.user_allocations)?,
            ..Placing::default()
        },
        shape: Shape {
            profile,
            link_limits: LinkLimits {
                file: options.max_file_links,
                directory: options.max_directory_links,
                hamt_fanout: options.max_hamt_fanout,
            },
            layout: Layout::parse(&options.layout)?,
            chunker: profile.chunker(&options.chunker)?,
            raw_leaves: options.raw_leaves_set.then_some(options.raw_leaves),
            cid_version: options.cid_version,
            hash: options.hash,
            wrap_with_directory: options.wrap_with_directory,
            preserve_mode: options.preserve_mode,
            preserve_mtime: options.preserve_mtime,
            attributes: attributes(options.mode, options.mtime)?,
            skip_empty_directories: options.skip_empty_directories,
        },
        reports: Reports { silent: false, progress_has_paths: false, progress: options.progress },
        only_hash: options.only_hash,
        without_roots: WithoutRoots::PinTop,
        no_pin: options.no_pin || options.for_edit,
        is_for_edit: options.for_edit,
        format: Format::parse(&options.format)?,
        pin: PinOptions { privacy: if options.for_edit { Some(Privacy::Private) } else { pin.privacy }, ..pin },
        kept,
        request_key: options.request_key,
        ..AddParams::default()
    })
}

/// Converts the options of the root's pin. If the content is already pinned, options that are absent keep their current
/// values.
fn pin_options(options: api::RootPinOptions) -> Result<(PinOptions, types::Kept)> {
    let kept = types::Kept {
        // An upload is always pinned recursively.
        max_depth: false,
        inherit: false,
        replication_factor_min: options.replication_factor_min.is_none(),
        replication_factor_max: options.replication_factor_max.is_none(),
        name: options.name.is_none(),
        shard_size_bytes: true,
        metadata: true,
        expire_at: options.expire_at_seconds.is_none(),
        origins: options.origins.is_empty() && !options.clear_origins,
    };
    let options = types::PinOptions {
        replication_factor_min: options.replication_factor_min.unwrap_or_default(),
        replication_factor_max: options.replication_factor_max.unwrap_or_default(),
        name: options.name.unwrap_or_default(),
        metadata: options.metadata,
        expire_at_seconds: options.expire_at_seconds.unwrap_or_default(),
        origins: options.origins,
        private: options.private,
        ..types::PinOptions::default()
    };
    Ok((options.try_into()?, kept))
}

pub(super) fn attributes(mode: u32, mtime: Option<api::Mtime>) -> Result<Attributes> {
    Attributes::checked(mode, mtime.map(|time| Mtime { seconds: time.seconds, nanoseconds: time.nanoseconds }))
}
