//! Gives a pin to another peer if one of its holders cannot repair its copy, or has no space for it. Runs on the
//! leader.

use std::time::{Duration, Instant};

use pinfold_common::Result;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::result::Result as Chosen;
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;

use super::Repin;
use super::counts::Counted;
use super::moving::{exclude_overbooked, pins_per_second};
use super::plan::gate::Gate;
use super::plan::moves;

/// Minimum interval between two batches.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// Moves some of the pins with holders that are stuck.
pub(super) async fn move_batch(repin: &Repin, term: u64, counted: &Counted) -> Result<()> {
    if repin.status.lock().gate != Some(Gate::Open) || counted.stuck.is_empty() {
        return Ok(());
    }
    let saturated = repin.saturated();
    let facts = repin.cluster.state.facts();
    let holders = repin.holders(&facts.peers);
    let most = u64::from(pins_per_second(repin, &facts)) * INTERVAL.as_secs();
    let mut allowance = repin.allowance(usize::try_from(most).unwrap_or(usize::MAX));

    let mut questions = Vec::with_capacity(counted.stuck.len());
    for (pin, question) in &counted.stuck {
        let mut question = question.clone();
        question
            .exclude
            .extend(PeerBytes::into_list(saturated.iter().filter(|peer| !pin.allocations().contains(peer)).cloned()));
        questions.push(question);
    }
    exclude_overbooked(repin, &mut questions).await;
    let answers = repin.allocator.choose(questions).await?;

    let mut planned = Vec::new();
    let mut given = Vec::new();
    for ((pin, _), answer) in counted.stuck.iter().zip(answers) {
        let Some(Chosen::Peers(chosen)) = answer.result else { continue };
        let Some(change) = moves::to(pin, PeerBytes::from_list(chosen.peers), &holders) else { continue };
        let new = moves::new_copies(pin, &change, repin.mean_item_bytes());
        // If no other peer can take the pin, its holder keeps trying.
        if !new.is_empty() && allowance.is_left() {
            let bytes = new.iter().map(|(_, bytes)| bytes).sum();
            allowance.spend(bytes);
            repin.debt.lock().add(bytes);
            let replaced = pin.allocations().iter().filter(|peer| !change.allocations().contains(peer));
            let stuck = replaced.filter(|peer| holders.state_of(peer).counts());
            repin.status.lock().stuck_at.extend(stuck.map(|peer| (peer.clone(), Instant::now())));
            planned.push(change);
            given.extend(new);
        }
    }

    let moved = repin.change_pins(term, planned, |moves| Kind::Reallocate(storage::Reallocate { moves })).await?;
    if moved > 0 {
        tracing::warn!(pins = moved, "moved pins away from peers that cannot complete their copies");
        metrics::counter!("pinfold_consensus_repin_moved_total").increment(moved as u64);
        let mut status = repin.status.lock();
        status.moved += moved as u64;
        status.moved_to(moved, given);
    }
    Ok(())
}
