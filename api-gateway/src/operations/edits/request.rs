//! Converts the message of an edit.

use bytes::Bytes;
use ipfs_unixfs::Attributes;
use ipfs_unixfs::edit::{Change, Destination, IfExists, MAX_CHANGES, Path, Target};
use pinfold_common::ids::{MAX_PATH_BYTES, cid_from_bytes, optional_cid};
use pinfold_common::{Error, Result};
use pinfold_proto::api::{EditRequest, FileChange, file_change};

use super::Edit;

pub fn parse(request: EditRequest) -> Result<Edit> {
    let EditRequest { name, changes, creates_name, is_public, .. } = request;
    if changes.len() > MAX_CHANGES {
        return Err(Error::invalid(format!("{} changes in one edit, at most {MAX_CHANGES} allowed", changes.len())));
    }
    Ok(Edit { creates_name, is_public, ..Edit::of(&name, changes.into_iter().map(change).collect::<Result<_>>()?) })
}

fn change(message: FileChange) -> Result<Change> {
    Ok(match message.change.ok_or_else(|| Error::invalid("changes: one is empty, or of an unknown kind"))? {
        file_change::Change::Put(put) => {
            Change::Put { target: Target { cid: cid_from_bytes(&put.cid)?, dag_bytes: 0 }, to: destination(put.to)? }
        }
        file_change::Change::Copy(copy) => Change::Copy { from: path(&copy.from)?, to: destination(copy.to)? },
        file_change::Change::Move(moved) => Change::Move { from: path(&moved.from)?, to: destination(moved.to)? },
        file_change::Change::MakeFolder(to) => {
            Change::MakeFolder { attributes: Attributes::default(), to: destination(Some(to))? }
        }
        file_change::Change::Remove(file_change::Remove { path: text, is_recursive, may_be_missing }) => {
            Change::Remove { path: path(&text)?, is_recursive, may_be_missing }
        }
        file_change::Change::Expect(expect) => {
            Change::Expect { path: path(&expect.path)?, cid: optional_cid(&expect.cid)? }
        }
    })
}

fn destination(message: Option<file_change::Destination>) -> Result<Destination> {
    let to = message.ok_or_else(|| Error::invalid("changes: a destination is missing"))?;
    let if_exists = match file_change::IfExists::try_from(to.if_exists) {
        Ok(file_change::IfExists::Fail) => IfExists::Fail,
        Ok(file_change::IfExists::Merge) => IfExists::Merge,
        Ok(file_change::IfExists::Replace) => IfExists::Replace,
        Err(_) => return Err(Error::invalid("if_exists: unknown value")),
    };
    let name_within = Some(Bytes::from(to.name_within)).filter(|name| !name.is_empty());
    Ok(Destination { path: path(&to.path)?, if_exists, makes_parents: to.makes_parents, name_within })
}

fn path(text: &[u8]) -> Result<Path> {
    if text.len() > MAX_PATH_BYTES {
        return Err(Error::invalid(format!("a path of {} bytes, at most {MAX_PATH_BYTES} allowed", text.len())));
    }
    Ok(text.split(|byte| *byte == b'/').filter(|_| !text.is_empty()).map(Bytes::copy_from_slice).collect())
}
