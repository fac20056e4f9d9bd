//! The order in which a mirror takes pins. Each mirror has another one. Contains only pure functions.

use std::ops::Range;

use pinfold_common::formats::shared_list::hash;
use pinfold_proto::types::Slice;

pub struct Order {
    /// The ID of the cluster, which stays the same if a mirror has several peers and another one leads.
    mirror: Vec<u8>,
    /// The mirror's slice of all bytes in the list, if it has one.
    slice: Option<Range<u64>>,
}

impl Order {
    pub fn new(mirror: Vec<u8>, slice: Option<Slice>, list_bytes: u64) -> Order {
        let border = |number: u32, count: u32| scale(list_bytes, number.into(), count.into());
        let slice = slice.map(|Slice { number, count }| border(number.saturating_sub(1), count)..border(number, count));
        Order { mirror, slice }
    }

    /// Stands for a CID in memory. A source that does not know the mirror cannot make two of them equal.
    pub fn id(&self, cid: &[u8]) -> u64 {
        hash(&[&self.mirror, cid])
    }

    /// The position of a pin of the list, which has the bytes `span` of all bytes in the list.
    pub fn of_pin(&self, cid: &[u8], span: &Range<u64>) -> u64 {
        self.rank(self.id(cid), span)
    }

    /// The position of a part of a folder. It follows from the [`path`], so that the next version of the part goes to
    /// the same mirrors.
    pub fn of_part(&self, path: u64, span: &Range<u64>) -> u64 {
        self.rank(hash(&[&self.mirror, &path.to_be_bytes()]), span)
    }

    /// What touches the slice comes before everything else.
    fn rank(&self, random: u64, span: &Range<u64>) -> u64 {
        let is_other = self.slice.as_ref().is_some_and(|slice| span.end < slice.start || span.start > slice.end);
        (u64::from(is_other) << 63) | (random >> 1)
    }

    pub fn has_slice(&self) -> bool {
        self.slice.is_some()
    }
}

/// Stands for the path of an entry in memory. That of a pin of the list is 0.
pub fn path(folder: u64, name: &[u8]) -> u64 {
    hash(&[&folder.to_be_bytes(), name])
}

/// Divides the span of a folder among its entries, in proportion to their sizes.
pub fn divide(span: &Range<u64>, sizes: &[u64]) -> Vec<Range<u64>> {
    // Some programs leave out the sizes of links.
    let weight = |size: &u64| u128::from(*size).clamp(1, 1 << 46);
    let total: u128 = sizes.iter().map(weight).sum();
    let mut before = 0;
    let mut start = span.start;
    let next = |size| {
        before += weight(size);
        let end = span.start + scale(span.end - span.start, before, total);
        std::mem::replace(&mut start, end)..end
    };
    sizes.iter().map(next).collect()
}

fn scale(value: u64, numerator: u128, denominator: u128) -> u64 {
    let scaled = u128::from(value).saturating_mul(numerator).checked_div(denominator).unwrap_or(0);
    u64::try_from(scaled).unwrap_or(u64::MAX).min(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_span_comes_first_in_some_slice() {
        let orders = [1, 2, 3].map(|number| Order::new(vec![number as u8], Some(Slice { number, count: 3 }), 1000));
        let spans = divide(&(0..1000), &[0, 50, 0, 20, 30, 100, 0]);
        assert_eq!((spans[0].start, spans[6].end), (0, 1000));
        let firsts = |span| orders.iter().filter(|order| order.of_part(7, span) >> 63 == 0).count();
        assert_eq!(spans.iter().map(firsts).collect::<Vec<_>>(), [1, 1, 1, 2, 1, 2, 1]);
    }
}
