//! Who may read content without a login.

use crate::PinMode;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Privacy {
    #[default]
    Public,
    /// Reading needs a login.
    Private,
}

/// Which blocks of a pin are public. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Exposure {
    #[default]
    All = 0,
    /// Its public requests are direct, and a private one is recursive.
    Root = 1,
    Nothing = 2,
}

impl Privacy {
    pub const fn of(is_private: bool) -> Privacy {
        if is_private { Privacy::Private } else { Privacy::Public }
    }

    pub const fn is_private(self) -> bool {
        matches!(self, Privacy::Private)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Privacy::Public => "public",
            Privacy::Private => "private",
        }
    }
}

impl Exposure {
    /// Takes the stored form. A damaged number exposes nothing.
    pub const fn of_number(number: i64) -> Exposure {
        match number {
            0 => Exposure::All,
            1 => Exposure::Root,
            _ => Exposure::Nothing,
        }
    }

    /// The mode of a public pin that would have the same public blocks as a pin with this mode.
    pub const fn public_mode(self, mode: PinMode) -> Option<PinMode> {
        match self {
            Exposure::All => Some(mode),
            Exposure::Root => Some(PinMode::Direct),
            Exposure::Nothing => None,
        }
    }
}
