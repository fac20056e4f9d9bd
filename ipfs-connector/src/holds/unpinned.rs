//! Begins the hold of an upload that has finished without a pin. Its note is its record with this peer's copy, and its
//! number the account.

use futures::stream::{self, StreamExt as _};
use ipfs_node::{Hold, Holding, Stage, Upload};
use pinfold_common::Cid;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::reservation::{MAX_RECORDED_ROOTS, UNPINNED_SECONDS, hash_of_dags};
use pinfold_common::time::Timestamp;
use pinfold_proto::connector::UploadTerms;
use pinfold_proto::types::{Reservation, UploadCopy};

use super::Holds;
use crate::error::Result;
use crate::hold_table::with_record;
use crate::kubo::directory;

/// Maximum number of parts in a record. Further ones are linked from a directory, which is then the only part.
const MAX_PARTS: usize = 16;

/// What the gateway has said about an upload without a pin.
pub struct Unpinned {
    pub terms: UploadTerms,
    pub roots: Vec<Cid>,
    pub bytes: u64,
    /// Whether this peer must find out if the DAGs are complete. The upload may then have sent only some of their blocks.
    pub is_checked: bool,
    /// `None` while a member has 0.5.0.
    pub record: Option<Reservation>,
    pub kept_for: Option<String>,
    pub privacy: Privacy,
}

impl Holds {
    /// Returns the ID of the hold, and the parts of its record.
    pub async fn keep_in_store(&self, upload: Upload, unpinned: Unpinned) -> Result<(u64, Vec<Cid>)> {
        let is_closed = unpinned.record.as_ref().is_some_and(|record| record.is_closed);
        let holds_own = upload.holding() == Holding::OwnBlocks;
        let has_sent_all = is_closed && !unpinned.is_checked;
        let mut tops = if holds_own && !has_sent_all { upload.tops().await? } else { unpinned.roots.clone() };

        let are_roots = tops.len() <= MAX_RECORDED_ROOTS && hash_of_dags(&tops) == hash_of_dags(&unpinned.roots);
        if !are_roots && tops.len() > MAX_PARTS {
            tops = link_from_directory(&upload, &tops).await?;
        }
        let parts = if are_roots { Vec::new() } else { tops.clone() };
        let hold = Hold { is_closed: is_closed || holds_own, ..self.begin(&unpinned, &parts).await? };
        if hold.stage == Stage::Unrecorded && hold.is_kept {
            self.previous.list(&hold, &tops).await?;
        }
        Ok((upload.finish(hold, &tops, unpinned.privacy).await?, parts))
    }

    /// Returns the ID of a lease for the DAGs below `tops`.
    pub async fn keep_in_kubo(&self, mut unpinned: Unpinned, tops: &[Cid]) -> Result<u64> {
        unpinned.kept_for = None;
        if let Some(record) = &mut unpinned.record {
            record.expire_at_seconds = Timestamp::now().seconds + UNPINNED_SECONDS;
        }
        Ok(self.table.leases.add(self.begin(&unpinned, &[]).await?, tops).await?)
    }

    async fn begin(&self, unpinned: &Unpinned, parts: &[Cid]) -> Result<Hold> {
        self.expect_new();
        let hold = Hold { since: self.table.now(), ..Hold::default() };
        let Some(mut record) = unpinned.record.clone() else { return self.begin_unrecorded(hold, unpinned).await };
        record.copies = vec![self.own_copy(parts)];
        // The gateway acknowledges an upload that counts against a quota only when it has its record.
        let stage = if unpinned.terms.payer.is_some() { Stage::Provisional } else { Stage::Unconfirmed };
        Ok(with_record(hold, &record, stage))
    }

    pub(super) fn own_copy(&self, parts: &[Cid]) -> UploadCopy {
        UploadCopy { peer_id: self.own.to_bytes(), hold: 0, parts: parts.iter().map(Cid::to_bytes).collect() }
    }
}

/// Stores a directory that links to these DAGs, and returns its root.
pub(super) async fn link_from_directory(upload: &Upload, tops: &[Cid]) -> Result<Vec<Cid>> {
    let directories = directory::linking(tops)?;
    let root = directories.last().map(|block| block.cid);
    upload.put(stream::iter(directories).map(Ok).boxed()).await?;
    Ok(root.into_iter().collect())
}
