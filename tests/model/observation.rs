//! What users see of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use pinfold_test_http::{Client, Request};
use serde_json::Value;

use crate::driver::{ADMIN, Driver, as_user, succeeded};
use crate::files::{Block, File, Mode};
use crate::model::{Key, Model};
use crate::operations::{Name, User};

#[derive(Debug, Default)]
pub struct Observation {
    /// The pinset, as an administrator sees it.
    pub pinned: BTreeSet<File>,
    /// The pins and versions that each user lists.
    pub requests: BTreeMap<(User, Option<Name>, File), Mode>,
    pub names: BTreeMap<Name, File>,
    /// The owners and roots of the uploads without a pin.
    pub uploads: BTreeSet<(User, File)>,
    pub charged_bytes: BTreeMap<User, u64>,
    /// The blocks that the IPFS gateway gives to everybody.
    pub served: BTreeSet<Block>,
    /// These, and the blocks that an administrator gets from the proxy.
    pub readable: BTreeSet<Block>,
}

impl Observation {
    /// `model` only tells which users can log in.
    pub async fn take(driver: &Driver, peer: usize, model: &Model) -> Result<Observation, String> {
        let ports = driver.ports(peer);
        let mut seen = Observation::default();
        for pin in documents(&ports.rest, ADMIN, "/allocations").await? {
            seen.pinned.insert(file_of(&pin).ok_or(format!("an unknown pin: {pin}"))?);
        }
        for user in model.pinset.accounts.keys() {
            for pin in documents(&ports.rest, user.text(), "/allocations").await? {
                seen.add_requests(*user, &pin).ok_or(format!("{user:?} lists a pin of others: {pin}"))?;
            }
        }
        for name in list(&documents(&ports.rest, ADMIN, "/names").await?, "names") {
            let known = Name::ALL.into_iter().find(|known| name["name"] == known.text());
            seen.names.extend(known.zip(file_of(name)));
        }
        for usage in list(&documents(&ports.rest, ADMIN, "/usage").await?, "users") {
            let user = User::ALL.into_iter().find(|user| usage["name"] == user.text());
            seen.charged_bytes.extend(user.zip(usage["charged"].as_u64()));
        }
        for upload in driver.uploads(peer, ADMIN).await? {
            let owner = User::ALL.into_iter().find(|user| upload["owner"] == user.text());
            seen.uploads.extend(owner.zip(upload["roots"][0].as_str().and_then(File::with_cid)));
        }
        for block in Block::watched() {
            let cid = block.cid();
            if gives(&ports.gateway, Request::line(&format!("GET /ipfs/{cid}?format=raw")), block).await? {
                seen.served.insert(block);
                seen.readable.insert(block);
            } else if gives(&ports.proxy, as_user(ADMIN, &format!("POST /api/v0/block/get?arg={cid}")), block).await? {
                seen.readable.insert(block);
            }
        }
        Ok(seen)
    }

    fn add_requests(&mut self, user: User, pin: &Value) -> Option<()> {
        let mode = if pin["mode"] == "direct" { Mode::Direct } else { Mode::Recursive };
        for owner in pin["owners"].as_array()? {
            let name = match owner.as_str()?.strip_prefix(user.text())? {
                "" => None,
                rest => Some(Name::ALL.into_iter().find(|name| rest.strip_prefix(':') == Some(name.text()))?),
            };
            self.requests.insert((user, name, file_of(pin)?), mode);
        }
        Some(())
    }

    /// Whether the cluster certainly lacks this request. The requests of removed users show only in the pinset.
    pub fn lacks(&self, key: Key, model: &Model) -> bool {
        if model.identity(key.owner.user) == Some(key.owner) {
            !self.requests.contains_key(&(key.owner.user, key.name, key.file))
        } else {
            !self.pinned.contains(&key.file)
        }
    }
}

async fn documents(client: &Client, user: &str, path: &str) -> Result<Vec<Value>, String> {
    let reply = succeeded(client.send(&as_user(user, &format!("GET {path}"))).await);
    Ok(reply.map_err(|error| format!("GET {path} as {user}: {error}"))?.lines())
}

fn list<'a>(documents: &'a [Value], key: &'a str) -> impl Iterator<Item = &'a Value> {
    documents.iter().filter_map(move |document| document[key].as_array()).flatten()
}

fn file_of(document: &Value) -> Option<File> {
    File::with_cid(document["cid"].as_str()?)
}

async fn gives(client: &Client, request: Request, block: Block) -> Result<bool, String> {
    let reply = client.send(&request).await.map_err(|error| format!("{}: {error}", request.target))?;
    assert!(reply.status != 200 || reply.body == block.data(), "{} returns other bytes", request.target);
    Ok(reply.status == 200)
}
