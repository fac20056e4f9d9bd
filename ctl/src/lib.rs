//! The command line of Pinfold. Commands contact running peers only through the public gRPC API, except for `doctor`,
//! `debug`, `health ready`, `peers connect` and `rejoin`, which can use the certificate of the local peer. The module
//! `local` starts peers on this machine, also for tests.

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
