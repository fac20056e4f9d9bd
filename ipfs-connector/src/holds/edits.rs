//! The holds of edits. Each keeps the roots before and after an edit, so that they can be read for a while although only
//! the newest root of a name has a pin. Such a hold waits like that of an upload, and has the owner of the name's pins as
//! its user.

use ipfs_node::{EmbeddedNode, Hold, Measuring, Received, Stage, Upload};
use pinfold_common::model::names::{holder, holding_name};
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
use crate::tracker::pinned_holds::end_unless_pending;

/// What a peer has of the roots of an edit.
#[derive(Default)]
pub struct HeldEdit {
    pub hold: u64,
    pub whole: Vec<bool>,
    /// Of the first root, if it is to be linked.
    pub bytes: Option<u64>,
}

/// The `number` of such a hold.
#[derive(Clone, Copy)]
struct Terms {
    seconds: u32,
    is_public: bool,
}

impl Terms {
    fn of(hold: &Hold) -> Terms {
        Terms { seconds: (hold.number >> 1) as u32, is_public: hold.number & 1 == 1 }
    }

    fn number(self) -> u64 {
        u64::from(self.seconds) << 1 | u64::from(self.is_public)
    }
}

pub fn is_of_edit(hold: &Hold) -> bool {
    hold.stage == Stage::Waiting && holding_name(&hold.user).is_some()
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
        let terms = Terms { seconds: edit.seconds, is_public };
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

    /// Ends the holds of edits whose time is over, whose name is gone, or that are public although their name is not.
    pub async fn review_edits(&self) -> Result<()> {
        // A hold that is about to begin may have seen an earlier privacy.
        drop(self.edit_turn.write().await);
        let mut pages = self.table.pages(Stage::Waiting);
        while let Some(mut page) = pages.next().await? {
            page.retain(is_of_edit);
            if page.is_empty() {
                continue;
            }
            let names = self.names("").await?;
            let (mut exposed, mut over) = (Vec::new(), Vec::new());
            for hold in page {
                let Terms { seconds, is_public } = Terms::of(&hold);
                let label = holding_name(&hold.user).unwrap_or_default();
                let name = names.iter().find(|name| name.name == label && holder(name).user == hold.user);
                if is_public && name.is_none_or(|name| name.private) {
                    exposed.push(Hold { number: Terms { seconds, is_public: false }.number(), ..hold.clone() });
                }
                if name.is_none() || self.table.age(&hold) >= i64::from(seconds) {
                    over.push(hold);
                }
            }
            if let Some(node) = self.table.embedded().filter(|_| !exposed.is_empty()) {
                node.store().set_privacy(&Vec::from_iter(exposed.iter().map(|hold| hold.id)), Privacy::Private).await?;
                self.table.update(exposed).await?;
            }
            // The name or the pin of an edit may be newer than what this peer knows.
            if !over.is_empty() && self.tracker.catch_up().await {
                let known = self.names("").await?;
                let has_appeared = |hold: &Hold| {
                    let is_own = |name: &Name| holder(name).user == hold.user;
                    known.iter().any(is_own) && !names.iter().any(is_own)
                };
                over.retain(|hold| !has_appeared(hold));
                end_unless_pending(&self.table, &self.tracker.store, over).await?;
            }
        }
        Ok(())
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
