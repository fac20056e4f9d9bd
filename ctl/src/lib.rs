//! The command line of Pinfold. Commands contact running peers only through the public gRPC API, except for `doctor`,
//! `debug`, `health ready`, `peers connect` and `rejoin`, which can use the certificate of the local peer. The module
//! `local` starts peers on this machine, also for tests.
//!
//! Connections, uploads and downloads are in `pinfold-client`. This crate parses, calls it, and prints.
//!
//! - `commands/<noun>/<verb>.rs` is a command with its arguments, and `commands/program.rs` lists them.
//!   `commands/help/` has the groups of `ctl --help`, and the example of each command.
//! - `cli.rs` has the global options, and `output.rs` prints text, JSON and tables.
//! - `commands/pin/bulk/` changes many pins, also for `commands/import/`. `commands/pin/list_file/` reads lists of
//!   pins.
//! - `named.rs` looks up the names that stand for CIDs.
//! - `commands/original/` has the command lines of IPFS Cluster, for when the program has one of their names.

pub mod cli;
pub mod client;
pub mod commands;
mod data_folder;
pub mod local;
mod named;
pub mod output;
pub mod peer_names;
mod program;
mod progress;

pub use program::main;
