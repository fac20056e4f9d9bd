//! Changes single entries of the folder to which a name points.

use pinfold_base::{Cid, Code, Error};
use pinfold_proto::api::file_change::{Change, Destination, Expect, IfExists, Put, Remove, Transfer};
use pinfold_proto::api::{AddOptions, EditRequest, FileChange, GetRequest, RootPinOptions};
use pinfold_proto::labels::is_tree;
use pinfold_proto::types::Name;

use crate::{Client, Failure, Outcome};

/// A list of changes that happens wholly or not at all. Paths are relative to the top of the name, such as
/// `2026/lake.jpg`. A file replaces a file, a folder joins a folder, and missing folders above a path are made.
#[derive(Clone, Debug)]
pub struct Edit(EditRequest);

impl Edit {
    pub fn of(name: impl Into<String>) -> Edit {
        Edit(EditRequest { name: name.into(), ..EditRequest::default() })
    }

    /// An edit of the caller's mutable files, which Kubo's API shows.
    pub fn of_own_tree() -> Edit {
        Edit(EditRequest { is_own_tree: true, ..EditRequest::default() })
    }

    /// Links a file or a folder. Upload it first, with [`Client::options_for_edit`].
    pub fn put(self, cid: &Cid, to: impl Into<Vec<u8>>) -> Edit {
        self.with(Change::Put(Put { cid: cid.to_bytes(), to: Some(destination(to)) }))
    }

    pub fn copy(self, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) -> Edit {
        self.with(Change::Copy(Transfer { from: from.into(), to: Some(destination(to)) }))
    }

    pub fn rename(self, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) -> Edit {
        self.with(Change::Move(Transfer { from: from.into(), to: Some(destination(to)) }))
    }

    pub fn make_folder(self, path: impl Into<Vec<u8>>) -> Edit {
        self.with(Change::MakeFolder(destination(path)))
    }

    /// Removes a file, or a folder with all that it has.
    pub fn remove(self, path: impl Into<Vec<u8>>) -> Edit {
        self.with(Change::Remove(Remove { path: path.into(), is_recursive: true, may_be_missing: false }))
    }

    /// The edit fails unless the path has this CID after the changes so far. `None` means that it does not exist.
    pub fn expect(self, path: impl Into<Vec<u8>>, cid: Option<&Cid>) -> Edit {
        self.with(Change::Expect(Expect { path: path.into(), cid: cid.map(Cid::to_bytes).unwrap_or_default() }))
    }

    /// Creates the name if it is missing. It is private, and keeps the times of its files.
    pub fn creating_name(self) -> Edit {
        Edit(EditRequest { creates_name: true, ..self.0 })
    }

    /// Allows private content in a public name, and makes a created name public.
    pub fn in_public(self) -> Edit {
        Edit(EditRequest { is_public: true, ..self.0 })
    }

    /// Adds any change that the API has.
    pub fn with(mut self, change: Change) -> Edit {
        self.0.changes.push(FileChange { change: Some(change) });
        self
    }
}

fn destination(path: impl Into<Vec<u8>>) -> Destination {
    Destination { path: path.into(), if_exists: IfExists::Merge.into(), makes_parents: true, name_within: Vec::new() }
}

impl Client {
    /// Returns the name after the edit, which then is safe, and visible through every peer.
    pub async fn edit(&self, edit: Edit) -> Outcome<Name> {
        match self.names().edit(edit.0).await {
            Ok(name) => Ok(name.into_inner()),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                let why = "edits need release 0.6.0 or later, and this peer is older";
                Err(Failure::Api(Error::new(Code::Incompatible, why)))
            }
            Err(status) => Err(status.into()),
        }
    }

    /// The options for an upload that an edit will put into a name. It then goes to the peers of the name, is private, and
    /// ends with the edit. Fails if the name cannot be edited.
    pub async fn options_for_edit(&self, name: &str) -> Outcome<AddOptions> {
        let name = self.edit(Edit::of(name)).await?;
        let current = name.versions.first().cloned().unwrap_or_default();
        // Without holders, the edit fetches the upload from wherever it is.
        let pin = self.pins().get(GetRequest { cid: current.cid.clone(), ..GetRequest::default() }).await;
        let holders = pin.ok().and_then(|pin| pin.into_inner().pin).unwrap_or_default().allocations;
        let is_version_0 = Cid::try_from(current.cid)
            .map_or(is_tree(&name.name), |root| root.version() == ipfs_unixfs::CidFormat::V0.version);
        let usual_profile = if is_version_0 { "unixfs-v0-2015" } else { "unixfs-v1-2025" };
        let shape = current.shape.unwrap_or_default();
        Ok(AddOptions {
            pin: Some(RootPinOptions {
                replication_factor_min: Some(name.replication_factor_min),
                replication_factor_max: Some(name.replication_factor_max),
                ..RootPinOptions::default()
            }),
            no_pin: true,
            for_edit: true,
            user_allocations: holders,
            profile: if shape.profile.is_empty() { usual_profile.to_owned() } else { shape.profile },
            preserve_mode: shape.preserve_mode,
            preserve_mtime: shape.preserve_mtime,
            ..AddOptions::default()
        })
    }
}
