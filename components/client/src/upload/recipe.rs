//! How files become blocks on this machine. A peer derives the same from the same options.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use ipfs_unixfs::{
    Attributes, Chunker, CidFormat, FormatOptions, Layout, LinkLimits, MAX_MODE, Mtime, Profile, StoredAttributes,
};
use pinfold_base::Result;
use pinfold_proto::api;

#[derive(Clone, Copy, Debug)]
pub struct Recipe {
    pub format: CidFormat,
    pub layout: Layout,
    pub chunker: Chunker,
    attributes: StoredAttributes,
    pub wraps: bool,
    pub skips_empty_folders: bool,
}

impl Recipe {
    pub fn of(options: &api::AddOptions) -> Result<Recipe> {
        let profile = Profile::parse(&options.profile)?;
        let layout = Layout::parse(&options.layout)?;
        let chunker = profile.chunker(&options.chunker)?;
        let mtime = options.mtime.map(|time| Mtime { seconds: time.seconds, nanoseconds: time.nanoseconds });
        let attributes = StoredAttributes {
            preserve_mode: options.preserve_mode,
            preserve_mtime: options.preserve_mtime,
            fixed: Attributes::checked(options.mode, mtime)?,
        };
        let asked = FormatOptions {
            profile,
            cid_version: options.cid_version,
            hash: &options.hash,
            raw_leaves: options.raw_leaves_set.then_some(options.raw_leaves),
            link_limits: LinkLimits {
                file: options.max_file_links,
                directory: options.max_directory_links,
                hamt_fanout: options.max_hamt_fanout,
            },
            attributes,
        };
        Ok(Recipe {
            format: asked.format()?,
            layout,
            chunker,
            attributes,
            wraps: options.wrap_with_directory,
            skips_empty_folders: options.skip_empty_directories,
        })
    }

    /// The attributes that are stored for an entry, which need not come from a disk.
    pub fn attributes(&self, file: Option<&Metadata>) -> Attributes {
        self.attributes.of(Attributes {
            mode: file.map(|file| file.mode() & MAX_MODE),
            mtime: file.map(|file| Mtime { seconds: file.mtime(), nanoseconds: file.mtime_nsec() as u32 }),
        })
    }
}
