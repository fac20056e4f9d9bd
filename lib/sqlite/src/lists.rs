//! Splits lists into pieces of a few fixed sizes. One prepared SQL statement per size is then enough for lists of any
//! length.

/// The possible lengths of a piece, largest first.
pub const LENGTHS: [usize; 7] = [64, 32, 16, 8, 4, 2, 1];

/// Splits a list into pieces whose lengths are in [`LENGTHS`]. The number next to each piece is the index of its
/// length.
pub fn pieces<T>(mut list: &[T]) -> impl Iterator<Item = (usize, &[T])> {
    std::iter::from_fn(move || {
        let index = LENGTHS.iter().position(|length| *length <= list.len())?;
        let (piece, rest) = list.split_at(LENGTHS[index]);
        list = rest;
        Some((index, piece))
    })
}

/// Like [`pieces`], but consumes the list.
pub fn owned_pieces<T>(list: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut rest = list.into_iter();
    std::iter::from_fn(move || {
        let length = LENGTHS.iter().find(|length| **length <= rest.len())?;
        Some(rest.by_ref().take(*length).collect::<Vec<T>>())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_split_into_the_fewest_pieces() {
        for (length, expected) in [(0, &[][..]), (1, &[1]), (7, &[4, 2, 1]), (64, &[64]), (150, &[64, 64, 16, 4, 2])] {
            let list: Vec<usize> = (0..length).collect();
            let lengths: Vec<usize> = pieces(&list).map(|(index, _)| LENGTHS[index]).collect();
            assert_eq!(lengths, expected);
            assert_eq!(pieces(&list).flat_map(|(_, piece)| piece.to_vec()).collect::<Vec<_>>(), list);
            let owned: Vec<Vec<usize>> = owned_pieces(list.clone()).collect();
            assert_eq!(owned.iter().map(Vec::len).collect::<Vec<_>>(), expected);
            assert_eq!(owned.concat(), list);
        }
    }
}
