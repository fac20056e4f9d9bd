//! Finds the links in an object of Git, which begins with its type, its size and a NUL.

use bstr::ByteSlice as _;
use cid::multibase::Base;
use multihash::Multihash;

use super::{Add, Target};
use crate::codec;

const SHA1: u64 = 0x11;
const SHA1_BYTES: usize = 20;
/// The mode of a submodule, whose commit is in another repository.
const SUBMODULE: &[u8] = b"160000 ";

pub fn scan(data: &[u8], add: Add<'_>) -> Result<(), String> {
    let (head, mut body) = data.split_once_str(b"\0").ok_or("no header")?;
    let mut link = |digest: &[u8]| match Multihash::wrap(SHA1, digest) {
        Ok(hash) if digest.len() == SHA1_BYTES => add(Target::new_v1(codec::GIT_RAW, hash)),
        Ok(_) | Err(_) => Err("a link is not a SHA-1 hash".to_owned()),
    };
    match head.split_once_str(b" ").map(|(kind, _)| kind) {
        Some(b"blob") => {}
        Some(b"tree") => {
            while !body.is_empty() {
                let (entry, rest) = body.split_once_str(b"\0").ok_or("an entry has no hash")?;
                let (digest, rest) = rest.split_at_checked(SHA1_BYTES).ok_or("an entry is incomplete")?;
                if !entry.starts_with(SUBMODULE) {
                    link(digest)?;
                }
                body = rest;
            }
        }
        Some(b"commit" | b"tag") => {
            for line in body.lines().take_while(|line| !line.is_empty()) {
                if let Some((b"tree" | b"parent" | b"object", hex)) = line.split_once_str(b" ") {
                    link(&Base::Base16Lower.decode(hex.to_str_lossy()).unwrap_or_default())?;
                }
            }
        }
        Some(_) | None => return Err("unknown type of object".to_owned()),
    }
    Ok(())
}
