//! Whether a pin keeps one block or a whole DAG.

/// The pin mode. The API also represents it as a maximum depth: -1 for recursive, 0 for direct.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PinMode {
    #[default]
    Recursive,
    Direct,
}

impl PinMode {
    pub const fn name(self) -> &'static str {
        match self {
            PinMode::Recursive => "recursive",
            PinMode::Direct => "direct",
        }
    }

    pub const fn of_depth(max_depth: i32) -> PinMode {
        if max_depth == 0 { PinMode::Direct } else { PinMode::Recursive }
    }

    pub const fn depth(self) -> i32 {
        match self {
            PinMode::Recursive => -1,
            PinMode::Direct => 0,
        }
    }
}
