//! JSON and text formats for the progress of a peer that is being drained or removed.

use pinfold_proto::types;
use pinfold_proto::types::departure::Phase;
use serde::{Deserialize, Serialize};

use crate::size::number_text;

/// Why a removal waits while nothing hinders it.
pub const COPYING: &str = "some pins of the peer have no confirmed copy on another peer yet";

/// JSON format in the REST API and in `ctl --enc json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DepartureJson {
    /// `draining`, `reallocating`, `drained` or `removed`.
    pub phase: String,
    /// Number of pins that are still allocated to the peer.
    pub allocated: u64,
    /// Number of pins that were moved to other peers, but whose new copies are not confirmed yet.
    pub leaving: u64,
    /// Whether the peer will be removed once its pins have moved.
    pub removing: bool,
    /// Why the removal cannot finish yet.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
}

impl DepartureJson {
    pub fn new(departure: &types::Departure) -> DepartureJson {
        DepartureJson {
            phase: phase_name(departure.phase()).to_owned(),
            allocated: departure.allocated,
            leaving: departure.leaving,
            removing: departure.removing,
            waits_for: departure.waits_for.clone(),
        }
    }
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Unspecified => "not draining",
        Phase::Draining => "draining",
        Phase::Reallocating => "reallocating",
        Phase::Drained => "drained",
        Phase::Removed => "removed",
    }
}

/// Formats the progress as text, such as `reallocating, pins left: 12 (9 to be moved, 3 waiting for new copies)`.
pub fn text(departure: &types::Departure) -> String {
    let mut text = phase_name(departure.phase()).to_owned();
    let items = departure.allocated + departure.leaving;
    if items > 0 {
        let [left, allocated, leaving] = [items, departure.allocated, departure.leaving].map(number_text);
        text.push_str(&format!(", pins left: {left} ({allocated} to be moved, {leaving} waiting for new copies)"));
    }
    if !departure.waits_for.is_empty() && (items == 0 || departure.waits_for != COPYING) {
        text.push_str(&format!(", but {}", departure.waits_for));
    }
    text
}
