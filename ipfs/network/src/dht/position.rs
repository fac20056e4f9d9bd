//! The key space of the DHT. This module does no I/O.

use std::ops::RangeInclusive;

use pinfold_base::PeerId;
use ring::digest::{SHA256, digest};

/// The place of a key or a server: the first half of its SHA-256, which orders them as well as the whole. The distance
/// between two positions is their XOR.
pub type Position = u128;

pub fn position(key: &[u8]) -> Position {
    digest(&SHA256, key).as_ref().first_chunk().map_or(0, |half| Position::from_be_bytes(*half))
}

pub fn position_of(peer: &PeerId) -> Position {
    position(&peer.to_bytes())
}

pub fn common_bits(one: Position, other: Position) -> u32 {
    (one ^ other).leading_zeros()
}

/// All positions that begin with the same bits. They are closer to each other than to any other position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Region {
    pub first: Position,
    pub bits: u32,
}

impl Region {
    pub fn around(position: Position, bits: u32) -> Region {
        Region { first: position & !Position::MAX.unbounded_shr(bits), bits }
    }

    /// The region of this size with a number, counted from the start of the key space.
    pub fn numbered(number: u32, bits: u32) -> Region {
        Region { first: Position::from(number).unbounded_shl(Position::BITS - bits), bits }
    }

    pub fn range(self) -> RangeInclusive<Position> {
        self.first..=self.first | Position::MAX.unbounded_shr(self.bits)
    }

    /// The other half of the next larger region.
    pub fn sibling(self) -> Region {
        Region { first: self.first ^ 1_u128.unbounded_shl(Position::BITS - self.bits), ..self }
    }

    /// Finds a key in the region by trial, because servers cannot be asked for a position. It looks like a peer ID.
    pub fn key(self) -> Vec<u8> {
        const SHA2_256_PREFIX: [u8; 2] = [0x12, 0x20];
        let mut key = [SHA2_256_PREFIX.as_slice(), &[0; 32]].concat();
        for trial in 0_u64.. {
            key[2..10].copy_from_slice(&trial.to_be_bytes());
            if self.range().contains(&position(&key)) {
                break;
            }
        }
        key
    }
}
