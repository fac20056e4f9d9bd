//! What strangers must get, and what they must not.

use std::collections::BTreeSet;

use crate::files::{Block, File};
use crate::model::{Identity, Key, Model, Progress, blocks_of};
use crate::operations::{Name, User};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privacy {
    Public,
    Private,
    /// It depends on a request that is uncertain, or on blocks that a peer may have.
    Either,
}

impl Privacy {
    pub fn of(is_private: bool) -> Privacy {
        if is_private { Privacy::Private } else { Privacy::Public }
    }

    pub fn or(self, other: Privacy) -> Privacy {
        if self == other { self } else { Privacy::Either }
    }
}

impl Model {
    /// The privacy of a pin or an upload that does not state it.
    pub fn inherited_privacy(&self, owner: Identity, file: File) -> Privacy {
        let own = || self.requests().filter(move |(key, _)| key.owner.user == owner.user);
        let default = Privacy::of(self.setup.is_bob_private && owner.user == User::Bob);
        let is_within_private = own().any(|(key, request)| {
            request.privacy != Privacy::Public && key.content(&request).blocks().contains(&file.root())
        });
        let has_private_version = own().any(|(key, request)| {
            key.owner == owner && key.file == file && request.is_certain && request.privacy == Privacy::Private
        });
        let is_within_upload = self.uploads.iter().any(|((uploader, content), upload)| {
            uploader.user == owner.user && upload.privacy != Privacy::Public && content.blocks().contains(&file.root())
        });
        let was_private = self.pinset.removals.iter().any(|(key, removal)| {
            key.owner.user == owner.user && key.file == file && removal.request.privacy != Privacy::Public
        });
        // A rebuild forgets whether garbage was public, and a restore whose request was private.
        let mut in_doubt = self.rescued.iter().chain(&self.rescued_uploads).chain(&self.narrowed);
        let is_in_doubt = in_doubt.any(|content| content.blocks().contains(&file.root()));
        let new = match (has_private_version, is_within_private || is_within_upload || was_private || is_in_doubt) {
            (true, _) => Privacy::Private,
            (false, true) => default.or(Privacy::Private),
            (false, false) => default,
        };

        match self.pinset.requests.get(&Key::pin(owner, file)) {
            Some(earlier) if earlier.is_certain => earlier.privacy,
            Some(earlier) => earlier.privacy.or(new),
            None => new,
        }
    }

    /// Changes all versions of a name. Those of a removed name that was called the same may stay as they are.
    pub fn set_privacy_of_name(&mut self, name: Name, privacy: Privacy) {
        for (_, request) in self.pinset.requests.iter_mut().filter(|(key, _)| key.name == Some(name)) {
            request.privacy = if request.is_certain { privacy } else { request.privacy.or(privacy) };
        }
    }

    pub fn must_be_public(&self) -> BTreeSet<Block> {
        let complete = self.requests().filter(|(_, request)| request.has_reached(Progress::Complete));
        let requests = complete.filter(|(_, request)| request.privacy == Privacy::Public);
        let uploads = self.uploads.iter().filter(|(_, upload)| upload.is_certain && upload.privacy == Privacy::Public);
        blocks_of(requests.map(|(key, request)| key.content(&request)).chain(uploads.map(|((_, content), _)| *content)))
    }

    pub fn may_be_public(&self) -> BTreeSet<Block> {
        let requests = self.requests().filter(|(_, request)| request.privacy != Privacy::Private);
        let uploads = self.uploads.iter().filter(|(_, upload)| upload.privacy != Privacy::Private);
        let kept =
            requests.map(|(key, request)| key.content(&request)).chain(uploads.map(|((_, content), _)| *content));
        blocks_of(kept.chain(&self.failed & &self.failed_in_public))
    }
}
