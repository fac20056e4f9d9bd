//! The holds of edits. Each keeps the roots before and after an edit, so that they can be read for a while although only
//! the newest root of a name has a pin. Such a hold waits like that of an upload, and has the owner of the name's pins as
//! its user.
//!
//! These roots leave no removal in the log. So when such holds end, a *trace* lists their roots for as long as the garbage
//! may exist, and a purge of the name finds them there. A trace is a hold that keeps no block.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_node::{EmbeddedNode, Hold, Measuring, Received, Release, Stage, Upload};
use pinfold_common::model::names::{current, holder, holding_name};
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::reservation::UNPINNED_SECONDS;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Cid, Code};
use pinfold_proto::connector::EditTerms;
use pinfold_proto::consensus::ReadNamesCall;
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::types::Name;

use super::{CALL_DEADLINE, Holds};
use crate::error::Result;
use crate::hold_table::{parse_cids, record_of};
use crate::tracker::pinned_holds::without_pending;

/// What a peer has of the roots of an edit.
#[derive(Default)]
pub struct HeldEdit {
    pub hold: u64,
    pub whole: Vec<bool>,
    /// Of the first root, if it is to be linked.
    pub bytes: Option<u64>,
}

/// A trace whose roots are to be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurgedTrace {
    pub hold: u64,
    /// See `Name.purged_index`.
    pub index: u64,
}

/// The `number` of such a hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Terms {
    is_public: bool,
    seconds: u32,
    is_trace: bool,
    /// Of the name that was edited. It is 0 for content that an edit is about to link.
    revision: u64,
}

impl Terms {
    const MAX_SECONDS: u32 = 0xfff;

    fn of(hold: &Hold) -> Terms {
        Terms {
            is_public: hold.number & 1 == 1,
            seconds: (hold.number >> 1) as u32 & Terms::MAX_SECONDS,
            is_trace: hold.number >> 13 & 1 == 1,
            revision: hold.number >> 14,
        }
    }

    fn number(self) -> u64 {
        let seconds = u64::from(self.seconds.min(Terms::MAX_SECONDS));
        self.revision << 14 | u64::from(self.is_trace) << 13 | seconds << 1 | u64::from(self.is_public)
    }

    fn is_purged(self, name: &Name) -> bool {
        (1..=name.purged_index).contains(&self.revision)
    }
}

fn name_of<'a>(hold: &Hold, names: &'a [Name]) -> Option<&'a Name> {
    let label = holding_name(&hold.user)?;
    names.iter().find(|name| name.name == label && holder(name).user == hold.user)
}

fn is_ahead(hold: &Hold, names: &[Name]) -> bool {
    name_of(hold, names).is_some_and(|name| Terms::of(hold).revision > name.revision)
}

pub fn is_of_edit(hold: &Hold) -> bool {
    hold.stage == Stage::Waiting && holding_name(&hold.user).is_some()
}

/// Whether a hold keeps content that an edit is about to link.
pub fn is_of_link(hold: &Hold) -> bool {
    is_of_edit(hold) && Terms::of(hold).revision == 0
}

/// For the hold of an edit, or of an upload without a pin.
pub fn is_public(hold: &Hold) -> bool {
    if is_of_edit(hold) { Terms::of(hold).is_public } else { !record_of(hold).private }
}

impl Holds {
    /// Finishes the upload of an edit.
    pub async fn hold_edit(
        &self,
        node: &EmbeddedNode,
        upload: Upload,
        edit: &EditTerms,
        roots: &[Cid],
    ) -> Result<HeldEdit> {
        let turn = self.edit_turn.read().await;
        let is_public = !edit.is_link && {
            let names = self.names(holding_name(&edit.owner).unwrap_or_default()).await?;
            names.iter().any(|name| !name.private && holder(name).user == edit.owner)
        };
        let revision = if edit.is_link { 0 } else { edit.revision };
        let terms = Terms { seconds: edit.seconds, is_public, is_trace: false, revision };
        let hold = Hold { user: edit.owner.clone(), number: terms.number(), ..self.waiting(roots) };
        let id = upload.finish(hold.clone(), roots, Privacy::of(!is_public)).await?;
        drop(turn);

        let mut held = HeldEdit { hold: id, ..HeldEdit::default() };
        for root in roots {
            let measuring = if edit.is_link && held.whole.is_empty() { Measuring::Always } else { Measuring::Never };
            let verdict = node.check_received(&[*root], measuring).await?;
            held.whole.push(verdict != Received::Incomplete);
            if let Received::Complete { bytes: Some(bytes) } = verdict {
                held.bytes = Some(bytes);
            }
        }
        // This peer stands in for a holder, so its blocks may be the only second copy.
        if held.whole.first() == Some(&false) {
            let number = Terms { seconds: UNPINNED_SECONDS as u32, ..terms }.number();
            self.table.update(vec![Hold { id, number, ..hold }]).await?;
        }
        Ok(held)
    }

    /// Ends the holds of edits whose time is over or whose name is gone or purged, and hides those of private names.
    pub async fn review_edits(&self) -> Result<()> {
        let Some(node) = self.table.embedded() else { return Ok(()) };
        // A hold that is about to begin may have seen an earlier privacy.
        drop(self.edit_turn.write().await);
        let mut purged = Vec::new();
        // The traces that this loop makes are on its last pages.
        let mut pages = self.table.pages(Stage::Waiting);
        while let Some(mut page) = pages.next().await? {
            page.retain(is_of_edit);
            if page.is_empty() {
                continue;
            }
            self.renumber(&mut page).await?;
            let names = self.names("").await?;
            let (traces, holds): (Vec<Hold>, Vec<Hold>) = page.into_iter().partition(|hold| Terms::of(hold).is_trace);
            self.review_holds(node, holds, &names).await?;
            purged.extend(self.review_traces(node, traces, &names).await?);
        }
        self.purged_traces.send_if_modified(|known| {
            *known = purged;
            !known.is_empty()
        });
        Ok(())
    }

    /// Only hides the holds of private names, so that strangers need not wait for a whole review after a start.
    pub async fn hide_edits(&self, node: &EmbeddedNode) -> Result<()> {
        let mut pages = self.table.pages(Stage::Waiting);
        while let Some(mut page) = pages.next().await? {
            page.retain(|hold| is_of_edit(hold) && is_public(hold));
            if page.is_empty() {
                continue;
            }
            let names = self.names("").await?;
            page.retain(|hold| name_of(hold, &names).is_some_and(|name| name.private));
            if !page.is_empty() {
                node.store().set_privacy(&Vec::from_iter(page.iter().map(|hold| hold.id)), Privacy::Private).await?;
            }
        }
        Ok(())
    }

    /// After a restore, holds may have revisions that the new log has not reached. Its first purge must end them too.
    async fn renumber(&self, holds: &mut [Hold]) -> Result<()> {
        let names = self.names("").await?;
        // This peer may only lag behind.
        if !holds.iter().any(|hold| is_ahead(hold, &names)) || !self.tracker.catch_up().await {
            return Ok(());
        }
        let known = self.names("").await?;
        let mut changed = Vec::new();
        for hold in holds.iter_mut().filter(|hold| is_ahead(hold, &known)) {
            hold.number = Terms { revision: 1, ..Terms::of(hold) }.number();
            changed.push(hold.clone());
        }
        self.table.update(changed).await
    }

    async fn review_holds(&self, node: &EmbeddedNode, holds: Vec<Hold>, names: &[Name]) -> Result<()> {
        let (mut changed, mut over) = (Vec::new(), Vec::new());
        let mut of_removed_public = BTreeSet::new();
        for hold in holds {
            let (terms, name) = (Terms::of(&hold), name_of(&hold, names));
            match name {
                Some(name) if terms.is_public && name.private => {
                    changed.push(Hold { number: Terms { is_public: false, ..terms }.number(), ..hold.clone() });
                }
                None if terms.is_public => of_removed_public.extend([hold.id]),
                Some(_) | None => {}
            }
            if name.is_none_or(|name| terms.is_purged(name)) || self.table.age(&hold) >= i64::from(terms.seconds) {
                over.push(hold);
            }
        }
        // A removed name may have become private before.
        let exposed: Vec<u64> = changed.iter().map(|hold| hold.id).chain(of_removed_public.iter().copied()).collect();
        if !exposed.is_empty() {
            node.store().set_privacy(&exposed, Privacy::Private).await?;
        }
        if !changed.is_empty() {
            self.table.update(changed).await?;
        }

        // The name or the pin of an edit may be newer than what this peer knows.
        if over.is_empty() || !self.tracker.catch_up().await {
            return Ok(());
        }
        let known = self.names("").await?;
        over.retain(|hold| name_of(hold, names).is_some() || name_of(hold, &known).is_none());
        let over = without_pending(&self.tracker.store, over).await?;
        // On a peer that stands in for a holder, no pin keeps the new blocks of the current version.
        for hold in over.iter().filter(|hold| self.table.age(hold) < i64::from(Terms::of(hold).seconds)) {
            if let Some(successor) = successor_of(hold, &known) {
                let (roots, privacy) = (parse_cids(&successor.note), Privacy::of(!is_public(&successor)));
                node.store().save_hold(successor, &roots, privacy, None).await?;
            }
        }
        for trace in traces_of(&over, &known, self.table.now()) {
            node.store().save_hold(trace, &[], Privacy::Private, None).await?;
        }
        let (hidden, others): (Vec<u64>, Vec<u64>) =
            over.iter().map(|hold| hold.id).partition(|id| of_removed_public.contains(id));
        self.table.end(&hidden, Release::UnpinnedInPublic).await?;
        self.table.end(&others, Release::Unpinned).await
    }

    /// Forgets the traces whose garbage is gone, and returns those of purged names.
    async fn review_traces(&self, node: &EmbeddedNode, traces: Vec<Hold>, names: &[Name]) -> Result<Vec<PurgedTrace>> {
        // A collection may be late.
        let lifetime = node.retention().map(|retention| retention.as_secs().cast_signed() + UNPINNED_SECONDS);
        let (mut purged, mut over) = (Vec::new(), Vec::new());
        for trace in traces {
            let is_old = lifetime.is_some_and(|seconds| self.table.age(&trace) >= seconds);
            match name_of(&trace, names) {
                Some(name) if Terms::of(&trace).is_purged(name) => {
                    purged.push(PurgedTrace { hold: trace.id, index: name.purged_index });
                }
                Some(_) if !is_old && node.garbage_bytes() > 0 => {}
                Some(_) | None => over.push(trace.id),
            }
        }
        self.table.end(&over, Release::Unpinned).await?;
        Ok(purged)
    }

    /// The name with this label, or all names.
    async fn names(&self, label: &str) -> Result<Vec<Name>> {
        let mut client = NamesClient::new(self.tracker.consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = ReadNamesCall { name: label.to_owned(), ..ReadNamesCall::default() };
        match call("read the names", CALL_DEADLINE, client.read(request)).await {
            Err(error) if error.code == Code::NotFound => Ok(Vec::new()),
            reply => Ok(reply?.names),
        }
    }
}

/// Returns the hold that keeps the current version for the remaining time of a purged hold, if that one has kept it.
fn successor_of(hold: &Hold, names: &[Name]) -> Option<Hold> {
    let terms = Terms::of(hold);
    let name = name_of(hold, names).filter(|name| terms.is_purged(name))?;
    let root = parse_cids(&hold.note).into_iter().find(|root| root.to_bytes() == current(name))?;
    let number = Terms { is_public: terms.is_public && !name.private, revision: name.revision, ..terms }.number();
    Some(Hold { user: hold.user.clone(), number, ..Hold::waiting(&[root], hold.since) })
}

/// Returns one trace for each name, and a second one for what a purge has ended.
fn traces_of(holds: &[Hold], names: &[Name], now: i64) -> Vec<Hold> {
    let mut groups: BTreeMap<(&str, bool), (u64, BTreeSet<Cid>)> = BTreeMap::new();
    for hold in holds {
        let terms = Terms::of(hold);
        let Some(name) = name_of(hold, names).filter(|_| terms.revision > 0) else { continue };
        let (revision, roots) = groups.entry((&hold.user, terms.is_purged(name))).or_default();
        *revision = terms.revision.max(*revision);
        roots.extend(parse_cids(&hold.note));
    }
    let trace = |((user, _), (revision, roots)): ((&str, bool), (u64, BTreeSet<Cid>))| Hold {
        user: user.to_owned(),
        number: Terms { is_trace: true, revision, ..Terms::default() }.number(),
        ..Hold::waiting(&Vec::from_iter(roots), now)
    };
    groups.into_iter().map(trace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_never_mixes_purged_roots_with_later_ones() {
        let name = Name { name: "photos".to_owned(), purged_index: 5, ..Name::default() };
        let root = |number: u8| Cid::try_from([1, 0x55, 0, 1, number].as_slice()).unwrap();
        let hold = |revision: u8| Hold {
            user: holder(&name).user,
            number: Terms { seconds: 3600, is_public: true, is_trace: false, revision: revision.into() }.number(),
            ..Hold::waiting(&[root(revision)], 0)
        };
        let traces = traces_of(&[0, 4, 5, 6].map(hold), std::slice::from_ref(&name), 9);

        let found: Vec<_> =
            traces.iter().map(|trace| (Terms::of(trace).is_purged(&name), parse_cids(&trace.note))).collect();
        assert_eq!(found, [(false, vec![root(6)]), (true, vec![root(4), root(5)])]);
        assert!(traces.iter().all(|trace| is_of_edit(trace) && Terms::of(trace).is_trace));
    }
}
