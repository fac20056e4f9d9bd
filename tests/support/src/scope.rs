//! Reads two environment variables. `PINFOLD_CHAOS=all` runs all scenarios completely and at full size, and
//! `PINFOLD_CHAOS_SEED=<number>` sets the random seed.

use std::sync::OnceLock;
use std::time::SystemTime;

/// Random seed of normal test runs. It is fixed, so that a test that starts to fail points to a change in the code.
const SELECTION_SEED: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only a few cases of each scenario, at a size that just crosses the limits. This is the default.
    Selection,
    All,
}

pub fn scope() -> Scope {
    match std::env::var("PINFOLD_CHAOS").as_deref() {
        Ok("all") => Scope::All,
        Ok(_) | Err(_) => Scope::Selection,
    }
}

impl Scope {
    pub fn choose<T>(self, selection: T, all: T) -> T {
        match self {
            Scope::Selection => selection,
            Scope::All => all,
        }
    }
}

/// The random seed of this run. If all scenarios run, the default is derived from the current time.
pub fn seed() -> u64 {
    static SEED: OnceLock<u64> = OnceLock::new();
    *SEED.get_or_init(|| match std::env::var("PINFOLD_CHAOS_SEED") {
        Ok(text) => text.parse().unwrap_or_else(|error| panic!("PINFOLD_CHAOS_SEED={text}: {error}")),
        Err(_) => scope().choose(SELECTION_SEED, from_clock()),
    })
}

fn from_clock() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("a clock after 1970").as_secs()
}
