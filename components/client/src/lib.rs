//! A client of Pinfold. It needs a Tokio runtime, and neither prints nor asks anything.
//!
//! - [`Client::connect`] connects and logs in, as [`Settings`] say.
//! - [`upload::Upload`] uploads and pins files and folders, and continues after an outage.
//! - [`Client::wait_for_copies`] waits until the copies are complete.
//! - [`upload::Upload::with_privacy`] keeps content from strangers.
//! - [`Client::edit`] changes single files of a name.
//! - [`Client::download`] saves content, and verifies it.
//! - [`Client::pins`], [`Client::names`] and their neighbours are the gRPC services, with the messages of [`api`].
//!
//! The folder `examples/rust` of the repository has a whole program. Error messages name the options and commands of
//! `ctl`, which is built on this crate.
//!
//! Everything in this documentation is stable, by the rules of docs/reference/stability.md: structs may get new fields,
//! and enums new variants. Items with `#[doc(hidden)]` exist for `ctl`, and may change in any release.

mod connection;
mod credentials;
pub mod download;
mod edit;
mod failure;
mod privacy;
mod progress;
pub mod tls;
mod transport;
pub mod upload;
#[doc(hidden)]
pub mod wait;

pub use connection::{Authorized, Client, Settings};
pub use credentials::Credentials;
pub use edit::Edit;
pub use failure::{Failure, Outcome};
pub use pinfold_base::Privacy;
pub use pinfold_base::{Cid, Code, Error};
pub use pinfold_proto::{api, types};
pub use progress::{Activity, Progress};
pub use transport::Transport;
