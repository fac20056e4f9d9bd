//! Fault tests on real processes. tests/faults.md lists the faults and explains how to repeat a run. A
//! selection runs in `make test-full`; `make chaos` runs everything.
//!
//! Most scenarios start clients (`load`) on a cluster (`cluster`), inject a fault (`fault`), verify that it took
//! effect, and end it. Then every operation must succeed, all peers must list every acknowledged pin, and the recorded
//! operations (`history`) must be linearizable (`check`).

mod check;
mod cluster;
mod content;
mod fault;
mod history;
mod load;
mod network;
mod proxy;
mod report;
mod scenarios;
mod schedule;
mod single_peer;
mod trace;
