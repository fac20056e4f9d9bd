//! The pages about pins: the search, the page of a single pin, and changes of one or many pins.

mod advice;
mod change;
mod copies;
mod keeping;
mod list;
mod many;
mod pin;
mod removed;
pub mod search;

pub use change::{change, pin as pin_content, retry, unpin};
pub use list::show as show_list;
pub use many::{change as change_many, show as show_many};
pub use pin::{show as show_pin, show_removal};
pub use removed::{restore, show as show_removed};
pub use search::{FAILED, Search, UNFINISHED};
