//! Types for the binary CIDs and peer IDs in messages and rows, so that the compiler does not take one for the other.
//!
//! They have the layout of the fields that they stand for, so reading a message through them copies nothing. They sort
//! like the rows in the databases. Nothing is validated here: `pinfold_base::ids` parses what clients send.

use std::ops::Deref;

use bytemuck::TransparentWrapper;
use pinfold_base::ids::{Cid, PeerId};

macro_rules! id_type {
    ($(#[$documentation:meta])* $name:ident from $parsed:ident) => {
        $(#[$documentation])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, TransparentWrapper)]
        #[repr(transparent)]
        pub struct $name(Vec<u8>);

        impl $name {
            /// Stands for none, as an empty field does.
            pub const EMPTY: &$name = &$name(Vec::new());

            /// Borrows a field of a message.
            pub fn of(field: &Vec<u8>) -> &$name {
                Self::wrap_ref(field)
            }

            /// Borrows a repeated field of a message.
            pub fn of_list(field: &[Vec<u8>]) -> &[$name] {
                Self::wrap_slice(field)
            }

            /// Takes a repeated field of a message.
            pub fn from_list(field: Vec<Vec<u8>>) -> Vec<$name> {
                field.into_iter().map($name).collect()
            }

            pub fn from_parsed(ids: &[$parsed]) -> Vec<$name> {
                ids.iter().map($name::from).collect()
            }

            /// Returns the value for a repeated field of a message.
            pub fn into_list(ids: impl IntoIterator<Item = $name>) -> Vec<Vec<u8>> {
                ids.into_iter().map(|id| id.0).collect()
            }

            /// Borrows these IDs as a repeated field.
            pub fn as_list(ids: &[$name]) -> &[Vec<u8>] {
                Self::peel_slice(ids)
            }
        }

        impl Deref for $name {
            type Target = Vec<u8>;

            fn deref(&self) -> &Vec<u8> {
                &self.0
            }
        }

        impl PartialEq<Vec<u8>> for $name {
            fn eq(&self, field: &Vec<u8>) -> bool {
                self.0 == *field
            }
        }

        impl From<$parsed> for $name {
            fn from(id: $parsed) -> $name {
                $name(id.to_bytes())
            }
        }

        impl From<&$parsed> for $name {
            fn from(id: &$parsed) -> $name {
                $name(id.to_bytes())
            }
        }

        impl From<Vec<u8>> for $name {
            fn from(bytes: Vec<u8>) -> $name {
                $name(bytes)
            }
        }

        impl From<&[u8]> for $name {
            fn from(bytes: &[u8]) -> $name {
                $name(bytes.to_vec())
            }
        }

        impl From<$name> for Vec<u8> {
            fn from(id: $name) -> Vec<u8> {
                id.0
            }
        }
    };
}

id_type! {
    /// A CID in binary form. An empty one sorts before all others, and so is where a listing begins.
    CidBytes from Cid
}

id_type! {
    /// A peer ID in binary form.
    PeerBytes from PeerId
}

// Methods such as `Pin::cid` and `Pin::allocations`, which borrow the fields of the same names with their types.
include!(concat!(env!("OUT_DIR"), "/id_fields.rs"));
