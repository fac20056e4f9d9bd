//! Adds up what a user is charged for: pins, unfinished uploads, and uploads without a pin. Every check of a quota and
//! every report begins with [`Books::charge`].

use std::sync::Arc;

use pinfold_common::ids::shorten;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::holder;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::{self, WITHOUT_A_PIN, account_of, is_finished};
use pinfold_common::size::size_text;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::Tally;
use pinfold_proto::types::{Accounts, Name, Reservation};

use crate::cluster::credits::Credits;
use crate::cluster::{Cluster, unreadable};
use crate::pinset::names::Names;
use crate::pinset::reservations::{self, Reservations};
use crate::pinset::tally::{Subject, Tallies, charged_bytes, charges, counted_copies};
use crate::pinset::unpinned::Sums;
use crate::space::limits::{Freed, account, outgoing_of, outgoing_versions};
use crate::space::sharing;
use crate::store::Facts;

/// Maximum number of uploads that an error names. Clients of gRPC receive it in a header, so it must be short.
const MAX_NAMED: usize = 3;

/// The parts of the state from which charges follow.
#[derive(Default)]
pub struct Books {
    pub accounts: Arc<Accounts>,
    pub tallies: Arc<Tallies>,
    pub names: Arc<Names>,
    pub reservations: Arc<Reservations>,
    pub unpinned: Arc<Sums>,
    /// Number of peers that store content.
    pub storing: u64,
}

/// What one user is charged for, with all copies. A check first takes out what its request replaces.
#[derive(Clone)]
pub struct Charge<'a> {
    pub user: &'a str,
    /// `None` without a limit.
    pub quota_bytes: Option<u64>,
    pub pinned_bytes: u64,
    /// The unfinished uploads. While a member has 0.5.0, also the blocks without a pin on each peer.
    pub uploads: Vec<&'a Reservation>,
    pub unpinned_bytes: u64,
}

impl Books {
    pub fn of(cluster: &Cluster, facts: &Facts) -> Books {
        Books {
            accounts: facts.accounts.clone(),
            tallies: cluster.state.tallies(),
            names: facts.names.clone(),
            reservations: facts.reservations.clone(),
            unpinned: cluster.state.unpinned_sums(),
            storing: facts.peers.storing().count() as u64,
        }
    }

    /// What a user's records cost that are known to lie within the pin `cid`.
    pub fn credit(&self, credits: &Credits, user: &str, cid: &CidBytes) -> u64 {
        let account = account_of(&self.accounts, user);
        let Some(sum) = self.unpinned.of_accounts.get(&account) else { return 0 };
        credits.get(account, cid).filter(|credit| credit.index >= sum.complete_since).map_or(0, |credit| credit.bytes)
    }

    /// The charge for a user whose pins add up to `tally`.
    pub fn pinned_bytes(&self, user: &str, tally: Tally) -> u64 {
        let discounts = sharing::discounts(&self.names, user, self.storing).into_values();
        discounts.fold(charged_bytes(tally, self.storing), u64::saturating_sub)
    }

    pub fn charge<'a>(&'a self, user: &'a str) -> Charge<'a> {
        let unpinned = self.unpinned.of_accounts.get(&account_of(&self.accounts, user));
        Charge {
            user,
            quota_bytes: account(&self.accounts, user).and_then(|account| account.quota_bytes),
            pinned_bytes: self.pinned_bytes(user, self.tallies.of(&Subject::User(user.to_owned()))),
            uploads: reservations::of_user(&self.reservations, user).collect(),
            unpinned_bytes: unpinned.map_or(0, |sum| sum.bytes),
        }
    }
}

impl Charge<'_> {
    pub fn bytes(&self) -> u64 {
        let of_uploads = reservations::sum(self.uploads.iter().copied());
        self.pinned_bytes.saturating_add(of_uploads).saturating_add(self.unpinned_bytes)
    }

    pub fn without_pins(&mut self, bytes: u64) {
        self.pinned_bytes = self.pinned_bytes.saturating_sub(bytes);
    }

    /// Takes out the `credit` for uploads that lie within a pin, but no more than that pin costs. A peer with 0.5.0 cannot
    /// say which blocks do, so all of them give way.
    pub fn give_way(&mut self, credit: u64, pin_bytes: u64) {
        self.unpinned_bytes = self.unpinned_bytes.saturating_sub(credit.min(pin_bytes));
        self.uploads.retain(|upload| !is_finished(upload));
    }

    /// Returns the room that is left beside `needed` bytes, or fails if these do not fit.
    pub fn room_beside(&self, needed: u64) -> Result<u64> {
        let Some(quota) = self.quota_bytes else { return Ok(u64::MAX) };
        quota.checked_sub(self.bytes().saturating_add(needed)).ok_or_else(|| self.refusal(needed))
    }

    /// The error for a request that needs `needed` more bytes. 0 stands for an unknown size.
    pub fn refusal(&self, needed: u64) -> Error {
        let used = size_text(self.bytes());
        let quota = size_text(self.quota_bytes.unwrap_or(0));
        let mut message = format!("quota exceeded: {} uses {used} of {quota}, counting all copies", self.user);
        if needed > 0 {
            message += &format!(", and this needs at least {} more", size_text(needed));
        }
        message += "; remove pins, ask for fewer copies, or ask an administrator for a larger quota";

        let (finished, mut unfinished): (Vec<&Reservation>, Vec<&Reservation>) =
            self.uploads.iter().partition(|upload| is_finished(upload));
        let unpinned_bytes = self.unpinned_bytes.saturating_add(reservations::sum(finished));
        if unpinned_bytes > 0 {
            message += &format!("; {} are {WITHOUT_A_PIN}, which `ctl uploads ls` lists", size_text(unpinned_bytes));
        }
        if !unfinished.is_empty() {
            unfinished.sort_by_key(|upload| std::cmp::Reverse(reservation::charged_bytes(upload)));
            let mut named: Vec<String> = unfinished.iter().copied().take(MAX_NAMED).map(describe).collect();
            if unfinished.len() > MAX_NAMED {
                named.push("others that `ctl uploads ls` lists".to_owned());
            }
            let size = size_text(reservations::sum(unfinished));
            let named = named.join(", ");
            message += &format!("; {size} belong to unfinished uploads, which `ctl uploads rm <id>` cancels: {named}");
        }
        Error::new(Code::OverQuota, message)
    }
}

fn describe(upload: &Reservation) -> String {
    let size = size_text(reservation::charged_bytes(upload));
    format!("{} ({:?}, {size})", reservation::id_text(upload.id), shorten(reservation::label(upload)))
}

/// The charge for the versions that the next one of `name` releases. `name` may be empty.
pub(super) async fn outgoing(cluster: &Cluster, user: &str, name: &str) -> Result<u64> {
    let facts = cluster.state.facts();
    let owner = facts.names.get(name).map(|name| holder(name).user).unwrap_or_default();
    let versions = outgoing_versions(&facts.names, &owner, CidBytes::EMPTY);
    freed(cluster, versions, user, |request| request.owner.is(&owner)).await
}

/// How much less a user is charged for these pins when the owners leave that satisfy `is_leaving`.
pub(super) async fn freed(
    cluster: &Cluster,
    cids: Vec<CidBytes>,
    user: &str,
    is_leaving: impl Fn(&Request) -> bool,
) -> Result<u64> {
    if cids.is_empty() {
        return Ok(0);
    }
    let pins = cluster.state.get_many(&cids).await.map_err(unreadable)?;
    let object_users = cluster.state.object_users(pins.values().collect()).await.map_err(unreadable)?;
    let storing = cluster.state.facts().peers.storing().count() as u64;
    let freed = pins.values().map(|pin| Freed::of(pin, user, &is_leaving, object_users.of(pin), storing).bytes);
    let discount = sharing::discount_for(&cluster.state.facts().names, user, storing, &cids);
    Ok(freed.fold(0, u64::saturating_add).saturating_sub(discount))
}

/// Fails if the owner of a name cannot afford the version `cid`, which `name` has already. Its pin is admitted as the
/// successor of an older version. That does not hold for a preview or an empty version, or if the name is to keep more
/// versions.
pub async fn check_version(cluster: &Cluster, name: &Name, cid: &CidBytes) -> Result<()> {
    let facts = cluster.state.facts();
    let books = Books::of(cluster, &facts);
    let mut charge = books.charge(&name.owner);
    if charge.quota_bytes.is_none() {
        return Ok(());
    }
    let storing = books.storing;
    let owner = holder(name).user;
    let freed = freed(cluster, outgoing_of(name, cid), &name.owner, |request| request.owner.is(&owner)).await?;

    // A version of unknown size is metered while it is fetched.
    let Some(pin) = cluster.state.get(cid).await.map_err(unreadable)? else { return Ok(()) };
    let copies = Factors::new(name.replication_factor_min, name.replication_factor_max, cluster.config.factors)?.max;
    let object_users = cluster.state.object_users(vec![&pin]).await.map_err(unreadable)?;
    let present = charges(&pin, &Requests::without_labels(&pin), object_users.of(&pin)).remove(&name.owner);
    let present = present.map_or(0, |own| charged_bytes(own.tally(&pin), storing));
    let needed = known_size(&pin).unwrap_or(0).saturating_mul(counted_copies(copies, storing)).max(present);
    charge.without_pins(freed.saturating_add(present));
    charge.uploads.retain(|other| other.name != name.name);
    charge.give_way(books.credit(&cluster.credits, &name.owner, cid), needed);
    charge.room_beside(needed).map(drop)
}
