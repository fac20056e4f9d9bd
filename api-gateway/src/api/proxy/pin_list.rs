//! Handles the call `pin/ls`, which lists the pins of the cluster and the blocks below them.

use std::future::ready;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use pinfold_common::formats::json::to_go_json;
use pinfold_common::ids::{cid_from_bytes, shorten};
use pinfold_common::model::names::{holding_name, is_tree};
use pinfold_common::model::pin::{PinMode, PinType};
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types;
use serde::Serialize;

use super::Call;
use super::cid_text::CidText;
use super::indirect::{Pins, Search};
use super::respond::{self, Answer};
use crate::operations::ListRequest;

/// Maximum length of a path that an error message repeats in full.
const MAX_QUOTED_PATH_BYTES: usize = 256;

/// Chunks of a list.
type Entries = BoxStream<'static, Result<Vec<Entry>>>;

struct Entry {
    cid: Cid,
    kind: String,
    name: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PinObject {
    /// Set only in streamed responses. In all others, the CID is the key of this object.
    #[serde(skip_serializing_if = "Option::is_none")]
    cid: Option<String>,
    r#type: String,
    /// Set only if the client asked for names, and the pin has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
}

/// The values of the parameter `type`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    All,
    Explicit(PinMode),
    Indirect,
}

impl Wanted {
    fn parse(text: &str) -> Result<Wanted> {
        match text {
            "" | "all" => Ok(Wanted::All),
            "recursive" => Ok(Wanted::Explicit(PinMode::Recursive)),
            "direct" => Ok(Wanted::Explicit(PinMode::Direct)),
            "indirect" => Ok(Wanted::Indirect),
            other => {
                let expected = "must be one of {direct, indirect, recursive, all}";
                Err(Error::invalid(format!("invalid type '{}', {expected}", shorten(other))))
            }
        }
    }

    fn entry(self, pin: types::Pin) -> Result<Option<Entry>> {
        let mode = PinMode::of_depth(pin.max_depth);
        let name = pin.options.map(|options| options.name).unwrap_or_default();
        let entry = Entry { cid: cid_from_bytes(&pin.cid)?, kind: mode.name().to_owned(), name };
        let is_wanted = self == Wanted::All || self == Wanted::Explicit(mode);
        Ok(is_wanted.then_some(entry))
    }

    fn includes_indirect(self) -> bool {
        [Wanted::All, Wanted::Indirect].contains(&self)
    }
}

impl Call<'_> {
    pub(super) async fn pin_ls(&self) -> Result<Answer> {
        let wanted = Wanted::parse(self.query.get("type"))?;
        let name = self.query.get("name").to_owned();
        let format = Format { cids: self.cids, has_names: self.query.flag("names", false)? || !name.is_empty() };
        let entries = match self.arguments.as_slice() {
            // Indirect pins have no names.
            [] if wanted.includes_indirect() && name.is_empty() => {
                self.explicit(wanted).await?.chain(self.indirect().await?).boxed()
            }
            [] => self.explicit(wanted).await?,
            paths => stream::iter([Ok(self.named(paths, wanted).await?)]).boxed(),
        };
        let entries = entries.map_ok(move |mut entries| {
            entries.retain(|entry| entry.name.contains(&name));
            entries
        });
        let entries = entries.try_filter(|entries| ready(!entries.is_empty()));
        if self.query.flag("stream", false)? {
            return respond::lines(entries.map_ok(move |entries| format.lines(entries)).boxed()).await;
        }
        let members = entries.map_ok(move |entries| format.members(entries));
        respond::pieces(respond::list("{\"Keys\":{", members, "}}\n")).await
    }

    async fn all_pins(&self) -> Result<BoxStream<'static, Result<Vec<types::Pin>>>> {
        let request = ListRequest {
            after: Vec::new(),
            limit: 0,
            // Leave out pins of other types: they are parts of content that IPFS Cluster has split into shards.
            types: [PinType::Data, PinType::Meta].map(|kind| kind.to_proto() as i32).to_vec(),
            consistency: Consistency::Local,
        };
        let pins_of = |pins: Vec<types::Pin>| pins.into_iter().filter(counts_as_pin).collect();
        Ok(self.operations.list(&self.user, request).await?.map_ok(move |chunk| pins_of(chunk.pins)).boxed())
    }

    async fn roots(&self) -> Result<Pins> {
        let root = |pin: types::Pin| Ok((cid_from_bytes(&pin.cid)?, PinMode::of_depth(pin.max_depth)));
        Ok(self.all_pins().await?.map_ok(move |pins| stream::iter(pins).map(root)).try_flatten().boxed())
    }

    async fn explicit(&self, wanted: Wanted) -> Result<Entries> {
        let entries =
            move |pins: Vec<types::Pin>| pins.into_iter().filter_map(|pin| wanted.entry(pin).transpose()).collect();
        Ok(self.all_pins().await?.and_then(move |pins| ready(entries(pins))).boxed())
    }

    async fn search(&self) -> Result<Search> {
        Ok(Search::new(self.operations.clone(), self.user.clone(), self.memory.clone(), self.roots().await?))
    }

    async fn indirect(&self) -> Result<Entries> {
        let mut search = self.search().await?;
        search.exclude(self.roots().await?).await?;
        let entry = |cid| Entry { cid, kind: "indirect".to_owned(), name: String::new() };
        Ok(search.into_stream().map_ok(move |below| below.blocks.into_iter().map(entry).collect()).boxed())
    }

    /// Returns the pins of the content at these paths. Fails if a path is not pinned.
    async fn named(&self, paths: &[String], wanted: Wanted) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut maybe_indirect = Vec::new();
        for path in paths {
            let cid = self.cid_of(path).await?;
            let pin = self.operations.get(&self.user, &cid, Consistency::Local).await?.pin.filter(counts_as_pin);
            let is_recursive = pin.as_ref().is_some_and(|pin| pin.max_depth != 0);
            match pin.map(|pin| wanted.entry(pin)).transpose()?.flatten() {
                Some(entry) => entries.push(entry),
                None if wanted.includes_indirect() && !is_recursive => maybe_indirect.push((cid, path)),
                None => return Err(not_pinned(path)),
            }
        }
        if maybe_indirect.is_empty() {
            return Ok(entries);
        }

        let mut found = self.search().await?.into_stream();
        while let Some((_, path)) = maybe_indirect.first() {
            let below = found.try_next().await?.ok_or_else(|| not_pinned(path))?;
            let is_below =
                |cid: &Cid| below.blocks.iter().any(|block| (block.codec(), block.hash()) == (cid.codec(), cid.hash()));
            for (cid, _) in maybe_indirect.extract_if(.., |(cid, _)| is_below(cid)) {
                let kind = format!("indirect through {}", self.cids.write(&below.pin));
                entries.push(Entry { cid, kind, name: String::new() });
            }
        }
        Ok(entries)
    }
}

/// Kubo keeps mutable files without a pin.
fn counts_as_pin(pin: &types::Pin) -> bool {
    let is_of_tree = |owner: &String| holding_name(owner).is_some_and(is_tree);
    pin.owners.is_empty() || pin.objects > 0 || !pin.owners.iter().all(is_of_tree)
}

fn not_pinned(path: &str) -> Error {
    // Clients compare this message, so only a path that is longer than usual is shortened.
    let path = if path.len() > MAX_QUOTED_PATH_BYTES { shorten(path) } else { path.to_owned() };
    Error::not_found(format!("path '{path}' is not pinned"))
}

#[derive(Clone, Copy)]
struct Format {
    cids: CidText,
    has_names: bool,
}

impl Format {
    fn object(self, entry: Entry, cid: Option<String>) -> Vec<u8> {
        let shows_name = self.has_names && !entry.name.is_empty();
        to_go_json(&PinObject { cid, r#type: entry.kind, name: shows_name.then_some(entry.name) })
    }

    /// Formats entries as JSON documents, one per line.
    fn lines(self, entries: Vec<Entry>) -> Bytes {
        let line = |entry: Entry| {
            let cid = self.cids.write(&entry.cid);
            self.object(entry, Some(cid))
        };
        entries.into_iter().flat_map(line).collect()
    }

    /// Formats entries as members of a JSON object, with the CIDs as keys.
    fn members(self, entries: Vec<Entry>) -> Vec<u8> {
        let member = |entry: Entry| {
            let key = format!("\"{}\":", self.cids.write(&entry.cid));
            [key.as_bytes(), self.object(entry, None).trim_ascii_end()].concat()
        };
        entries.into_iter().map(member).collect::<Vec<_>>().join(&b',')
    }
}
