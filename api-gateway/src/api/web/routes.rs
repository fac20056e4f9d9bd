//! The addresses of the pages and forms. Pure functions.

/// All pages are below this path. The REST API has no routes there.
pub const ROOT: &str = "/ui/";
/// The files of a CID are below this path.
pub const FILES: &str = "/ui/content/";

/// A page. Opening it changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page<'a> {
    Overview,
    Pins,
    Pin {
        cid: &'a str,
    },
    /// Asks for confirmation before a pin is removed.
    Unpin {
        cid: &'a str,
    },
    /// Changes all pins that match a search. First shows what would change.
    ChangeMany,
    Removed,
    Add,
    Names,
    Name {
        name: &'a str,
    },
    /// A folder within a name.
    Folder {
        name: &'a str,
    },
    /// A file or a folder within a name, with its history.
    Entry {
        name: &'a str,
    },
    /// What the check of a version finds.
    Warnings {
        name: &'a str,
    },
    /// A folder of a pin.
    Files {
        cid: &'a str,
    },
    /// What distinguishes a pin from another one.
    Changes {
        cid: &'a str,
    },
    Peers,
    Peer {
        peer: &'a str,
    },
    /// Asks for confirmation before a peer is removed.
    RemovePeer {
        peer: &'a str,
    },
    Rebalance,
    Space,
    Activity,
    Access,
    /// Changes or removes a user.
    User {
        name: &'a str,
    },
}

/// What a form does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    LogOut,
    Upload,
    Pin,
    ChangePin { cid: &'a str },
    RetryPin { cid: &'a str },
    Unpin { cid: &'a str },
    Restore { cid: &'a str },
    ChangeMany,
    SetPinPrivacy { cid: &'a str },
    SetNamePrivacy { name: &'a str },
    CreateLink,
    EndLinks,
    CreateName,
    CreateFolderName,
    UploadFiles { name: &'a str },
    ChangeFiles { name: &'a str },
    PruneName { name: &'a str },
    Publish { name: &'a str },
    Rollback { name: &'a str },
    Promote { name: &'a str },
    SetSite { name: &'a str },
    ApproveList { name: &'a str },
    RemoveName { name: &'a str },
    DrainPeer { peer: &'a str },
    KeepPeer { peer: &'a str },
    RemovePeer { peer: &'a str },
    Invite,
    Rebalance,
    Repairs,
    Approve,
    CancelUpload { id: &'a str },
    AddUser,
    ChangeOwnPassword,
    SetPassword { name: &'a str },
    SetAccess { name: &'a str },
    RemoveUser { name: &'a str },
    CreateToken,
    RevokeToken { id: &'a str },
}

/// Returns the page for an unescaped path.
pub fn page(path: &str) -> Option<Page<'_>> {
    let segments: Vec<&str> = path.strip_prefix(ROOT)?.trim_end_matches('/').split('/').collect();
    Some(match segments[..] {
        [""] => Page::Overview,
        ["pins"] => Page::Pins,
        ["pins", "change"] => Page::ChangeMany,
        ["pins", "removed"] => Page::Removed,
        ["pins", cid] => Page::Pin { cid },
        ["pins", cid, "remove"] => Page::Unpin { cid },
        ["pins", cid, "files"] => Page::Files { cid },
        ["pins", cid, "changes"] => Page::Changes { cid },
        ["add"] => Page::Add,
        ["names"] => Page::Names,
        ["names", name] => Page::Name { name },
        ["names", name, "files"] => Page::Folder { name },
        ["names", name, "entry"] => Page::Entry { name },
        ["names", name, "warnings"] => Page::Warnings { name },
        ["peers"] => Page::Peers,
        ["peers", "rebalance"] => Page::Rebalance,
        ["peers", peer] => Page::Peer { peer },
        ["peers", peer, "remove"] => Page::RemovePeer { peer },
        ["space"] => Page::Space,
        ["activity"] => Page::Activity,
        ["access"] => Page::Access,
        ["access", "users", name] => Page::User { name },
        _ => return None,
    })
}

/// Returns the form action for an unescaped path.
pub fn action(path: &str) -> Option<Action<'_>> {
    let segments: Vec<&str> = path.strip_prefix(ROOT)?.split('/').collect();
    Some(match segments[..] {
        ["logout"] => Action::LogOut,
        ["add"] => Action::Upload,
        ["pins"] => Action::Pin,
        ["pins", "change"] => Action::ChangeMany,
        ["pins", cid, "change"] => Action::ChangePin { cid },
        ["pins", cid, "retry"] => Action::RetryPin { cid },
        ["pins", cid, "remove"] => Action::Unpin { cid },
        ["pins", cid, "restore"] => Action::Restore { cid },
        ["pins", cid, "privacy"] => Action::SetPinPrivacy { cid },
        ["names", name, "privacy"] => Action::SetNamePrivacy { name },
        ["links"] => Action::CreateLink,
        ["links", "end"] => Action::EndLinks,
        ["names"] => Action::CreateName,
        ["folders"] => Action::CreateFolderName,
        ["names", name, "upload"] => Action::UploadFiles { name },
        ["names", name, "files"] => Action::ChangeFiles { name },
        ["names", name, "prune"] => Action::PruneName { name },
        ["names", name, "publish"] => Action::Publish { name },
        ["names", name, "rollback"] => Action::Rollback { name },
        ["names", name, "promote"] => Action::Promote { name },
        ["names", name, "site"] => Action::SetSite { name },
        ["names", name, "approve"] => Action::ApproveList { name },
        ["names", name, "remove"] => Action::RemoveName { name },
        ["peers", "invite"] => Action::Invite,
        ["peers", "rebalance"] => Action::Rebalance,
        ["peers", peer, "drain"] => Action::DrainPeer { peer },
        ["peers", peer, "keep"] => Action::KeepPeer { peer },
        ["peers", peer, "remove"] => Action::RemovePeer { peer },
        ["activity", "repairs"] => Action::Repairs,
        ["activity", "approve"] => Action::Approve,
        ["space", "uploads", id, "cancel"] => Action::CancelUpload { id },
        ["access", "users"] => Action::AddUser,
        ["access", "password"] => Action::ChangeOwnPassword,
        ["access", "users", name, "password"] => Action::SetPassword { name },
        ["access", "users", name, "access"] => Action::SetAccess { name },
        ["access", "users", name, "remove"] => Action::RemoveUser { name },
        ["access", "tokens"] => Action::CreateToken,
        ["access", "tokens", id, "revoke"] => Action::RevokeToken { id },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_lead_to_their_pages_and_actions() {
        assert_eq!(page("/ui/"), Some(Page::Overview));
        assert_eq!(page("/ui/pins/bafkqaaa"), Some(Page::Pin { cid: "bafkqaaa" }));
        assert_eq!(page("/ui/pins/change"), Some(Page::ChangeMany));
        assert_eq!([page("/ui/pins"), page("/ui/pins/")], [Some(Page::Pins); 2]);
        assert_eq!(page("/ui/peers/rebalance"), Some(Page::Rebalance));
        assert_eq!(action("/ui/pins/bafkqaaa/remove"), Some(Action::Unpin { cid: "bafkqaaa" }));
        for unknown in ["/ui/nope", "/ui/pins/a/b/c", "/pins", "/ui"] {
            assert_eq!((page(unknown), action(unknown)), (None, None), "{unknown}");
        }
    }
}
