//! The machine of a peer: its installation, its own files, its addresses and its terminal.

pub mod confirmation;
pub mod installation;
pub mod interfaces;
pub mod member;
pub mod owner;
pub mod partial_file;
pub mod rotating_file;
pub mod terminal;

pub use pinfold_base::admin_socket;
