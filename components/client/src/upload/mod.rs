//! Uploads. [`Upload`] pins files and folders, and [`Publication`] makes them the next version of a name.
//!
//! Both build the blocks on this machine (`build`), offer their CIDs in batches, and send what the peers lack (`attempt`).
//! `sending` repeats the call after an outage, with the same key. [`Sending`] also takes blocks that exist already.

mod adding;
mod as_files;
mod attempt;
mod backlog;
mod build;
mod content;
mod folders;
mod inputs;
mod outbox;
mod own_key;
mod recipe;
mod sending;
mod site_links;
mod source_folder;
mod steps;
mod tally;
mod unchanged;
mod version;

pub use adding::{Added, Upload};
pub use as_files::send_and_receive;
pub use attempt::Uploaded;
pub use content::Reading;
pub use folders::{Found, LeftOut, Selection, WELL_KNOWN, Walk, failed};
pub use inputs::Input;
pub use recipe::Recipe;
pub use sending::{Sending, Sizes, Source, Summary};
pub use steps::Steps;
pub use tally::Tally;
pub use unchanged::Stamper;
pub use version::{LocalVersion, Publication};
