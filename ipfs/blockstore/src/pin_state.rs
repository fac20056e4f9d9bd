//! How a CID is pinned.

use pinfold_base::PinMode;

/// Whether a CID is pinned on the node. Indirect pins count as not pinned, because finding them means searching all
/// recursive pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinState {
    NotPinned,
    Direct,
    Recursive,
}

impl PinState {
    pub fn is(self, mode: PinMode) -> bool {
        match (self, mode) {
            (PinState::Direct, PinMode::Direct) | (PinState::Recursive, PinMode::Recursive) => true,
            (PinState::NotPinned | PinState::Recursive, PinMode::Direct)
            | (PinState::NotPinned | PinState::Direct, PinMode::Recursive) => false,
        }
    }

    /// Like [`PinState::is`], but a recursive pin also counts as a direct one.
    pub fn covers(self, mode: PinMode) -> bool {
        self == PinState::Recursive || self.is(mode)
    }
}
