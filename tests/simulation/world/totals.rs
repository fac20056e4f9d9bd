//! Counts the events in all histories. If some kind of event no longer happens often enough, the test fails, because
//! the simulation then does not cover it.

/// Declares the counters. Each has a minimum number of events per 100 histories.
macro_rules! totals {
    ($($(#[$doc:meta])* $field:ident: $per_hundred:literal,)*) => {
        #[derive(Debug, Default)]
        pub struct Totals {
            $($(#[$doc])* pub $field: u64,)*
        }

        impl Totals {
            pub fn add(&mut self, other: &Totals) {
                $(self.$field += other.$field;)*
            }

            /// Panics if some kind of event has not happened often enough.
            pub fn check(&self, histories: u64) {
                $(
                    let least = histories * $per_hundred / 100;
                    assert!(self.$field >= least, "{}: fewer than {least} in {self:?}", stringify!($field));
                )*
            }
        }
    };
}

totals! {
    elections: 100,
    aways: 50,
    returns: 25,
    /// Number of times that re-pinning stopped because half of the peers were away. This is rare, because there must
    /// also be a majority to elect a leader.
    stops: 0,
    /// Number of seconds in which a peer counted as failed because its IPFS node was down.
    ipfs_down: 10,
    moves: 50,
    settles: 25,
    taken_back: 2,
    /// Commands that arrived late.
    delayed: 10,
    /// Number of commands that arrived a second time.
    repeated: 10,
    pinned: 50,
    repinned: 50,
    updated: 10,
    unpinned: 25,
    refused: 5,
    drains: 25,
    undrains: 5,
    removed: 10,
    forced: 1,
    rebalanced: 10,
    /// Number of rebalancing runs after which the pins were distributed evenly.
    even: 10,
    /// Number of rebalancing runs after which the pins were not distributed evenly.
    uneven: 1,
    /// The following events happen only in histories with zones and machines.
    spread: 0,
    joins: 0,
    damaged: 0,
    /// Predictions that an outage makes pins unreadable or stops changes, and that it does not.
    unsafe_outages: 0,
    safe_outages: 0,
}
