//! Uploads. [`Upload`] pins files and folders, and `Publication` makes them the next version of a name.
//!
//! Both build the blocks on this machine (`build`), offer their CIDs in batches, and send what the peers lack (`attempt`).
//! `sending` repeats the call after an outage, with the same key. `Sending` also takes blocks that exist already.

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
pub use folders::Selection;
pub use inputs::Input;

// For `ctl`.
#[doc(hidden)]
pub use self::{
    as_files::send_and_receive,
    attempt::Uploaded,
    content::Reading,
    folders::{Found, LeftOut, WELL_KNOWN, Walk, failed},
    recipe::Recipe,
    sending::{Sending, Sizes, Source, Summary},
    steps::Steps,
    tally::Tally,
    unchanged::Stamper,
    version::{LocalVersion, Publication},
};
