//! Finds the rows of the table `small` in one page of a database, without the help of any other page. Contains only
//! pure functions. The format is described in <https://www.sqlite.org/fileformat2.html>.

use std::ops::Range;

use crate::files::MAX_SMALL_BYTES;

/// Pages are large, because the end of each one stays unused if the next small block does not fit.
pub const PAGE_BYTES: usize = 16 * 1024;
/// Size of a page number, such as the one with which an overflow page begins.
pub const POINTER_BYTES: usize = 4;

// The first byte of a page of a B-tree.
const INNER_INDEX: u8 = 2;
const INNER_TABLE: u8 = 5;
const LEAF_INDEX: u8 = 10;
const LEAF_TABLE: u8 = 13;

/// Limits of the part of a row that is stored in its leaf.
const MAX_LOCAL_BYTES: usize = PAGE_BYTES - 35;
const MIN_LOCAL_BYTES: usize = (PAGE_BYTES - 12) * 32 / 255 - 23;
const MIN_CELL_BYTES: usize = 4;
/// Maximum total size of the rows that are taken from a damaged page. Content can look like many overlapping rows.
const MAX_SEARCHED_BYTES: usize = 8 * PAGE_BYTES;

/// A row of the table `small`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub function: i64,
    /// The size of the block.
    pub bytes: usize,
    /// Where the beginning of the block is in the page.
    pub local: Range<usize>,
    /// The page with the rest of the block; 0 if there is no rest.
    pub overflow: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Page {
    /// An intact page of an index or of another table.
    Derived,
    /// An intact leaf of the table `small`.
    Rows(Vec<Row>),
    /// An overflow page, or a damaged one.
    Unknown,
}

pub fn classify(page: &[u8]) -> Page {
    let Some(cells) = cells(page) else { return Page::Unknown };
    if page[0] != LEAF_TABLE {
        return Page::Derived;
    }
    if let Some(rows) = cells.iter().map(|at| row_at(page, *at)).collect() {
        return Page::Rows(rows);
    }
    let is_other_table = |at: &usize| {
        Cell::at(page, *at).and_then(|cell| cell.columns(page)).is_some_and(|columns| small_row(&columns).is_none())
    };
    if cells.iter().all(is_other_table) { Page::Derived } else { Page::Unknown }
}

/// Returns whatever looks like a row at any position of a damaged page. A wrong find does no harm, because it gets a
/// hash that no pin asks for.
pub fn search(page: &[u8]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    // Rows fill a page from its end, so the remains of deleted rows come last.
    for at in (0..page.len()).rev() {
        let Some(row) = row_at(page, at) else { continue };
        bytes += row.local.len();
        if bytes > MAX_SEARCHED_BYTES {
            break;
        }
        rows.push(row);
    }
    rows
}

/// Returns the positions of the cells of a B-tree page. They and the free space must add up exactly, which is nearly as
/// good as a checksum.
fn cells(page: &[u8]) -> Option<Vec<usize>> {
    let kind = *page.first()?;
    let header_bytes = match kind {
        INNER_INDEX | INNER_TABLE => 12,
        LEAF_INDEX | LEAF_TABLE => 8,
        _ => return None,
    };
    let count = number(page, 3, 2)?;
    let content_start = number(page, 5, 2)?;
    let fragmented_bytes = number(page, 7, 1)?;
    if content_start < header_bytes + 2 * count {
        return None;
    }

    let mut cells = Vec::with_capacity(count);
    let mut parts = Vec::with_capacity(count);
    for position in 0..count {
        let at = number(page, header_bytes + 2 * position, 2)?;
        cells.push(at);
        parts.push(at..cell_end(page, kind, at)?.max(at + MIN_CELL_BYTES));
    }
    let mut free = number(page, 1, 2)?;
    while free != 0 {
        parts.push(free..free + number(page, free + 2, 2)?);
        let next = number(page, free, 2)?;
        if next != 0 && next <= free {
            return None;
        }
        free = next;
    }

    parts.sort_by_key(|part| part.start);
    let mut end = content_start;
    let mut unused_bytes = 0;
    for part in parts {
        unused_bytes += part.start.checked_sub(end)?;
        end = part.end;
    }
    unused_bytes += PAGE_BYTES.checked_sub(end)?;
    if unused_bytes == fragmented_bytes { Some(cells) } else { None }
}

/// The entries of our indexes are too short to need overflow pages.
fn cell_end(page: &[u8], kind: u8, at: usize) -> Option<usize> {
    match kind {
        LEAF_TABLE => Some(Cell::at(page, at)?.end()),
        INNER_TABLE => Some(varint(page, at + POINTER_BYTES)?.1),
        _ => {
            let pointer_bytes = if kind == INNER_INDEX { POINTER_BYTES } else { 0 };
            let (bytes, start) = varint(page, at + pointer_bytes)?;
            start.checked_add(bytes)
        }
    }
}

/// A row of any table, as it is stored in a leaf.
struct Cell {
    /// The size of the record, which is a header with the types of the columns, followed by their values.
    record_bytes: usize,
    local: Range<usize>,
}

/// The type of a value, and where it is in its record.
type Column = (usize, Range<usize>);

impl Cell {
    fn at(page: &[u8], at: usize) -> Option<Cell> {
        let (record_bytes, id_start) = varint(page, at)?;
        let (_id, start) = varint(page, id_start)?;
        let mut local_bytes = record_bytes;
        if record_bytes > MAX_LOCAL_BYTES {
            local_bytes = MIN_LOCAL_BYTES + (record_bytes - MIN_LOCAL_BYTES) % (PAGE_BYTES - POINTER_BYTES);
        }
        if local_bytes > MAX_LOCAL_BYTES {
            local_bytes = MIN_LOCAL_BYTES;
        }
        let cell = Cell { record_bytes, local: start..start + local_bytes };
        if cell.end() <= page.len() { Some(cell) } else { None }
    }

    fn has_overflow(&self) -> bool {
        self.local.len() < self.record_bytes
    }

    fn end(&self) -> usize {
        if self.has_overflow() { self.local.end + POINTER_BYTES } else { self.local.end }
    }

    /// Returns `None` unless the columns add up to the size of the record.
    fn columns(&self, page: &[u8]) -> Option<Vec<Column>> {
        /// The header of our widest table is shorter.
        const MAX_HEADER_BYTES: usize = 16;

        let record = &page[self.local.clone()];
        let (header_bytes, mut at) = varint(record, 0)?;
        if header_bytes > MAX_HEADER_BYTES {
            return None;
        }
        let mut columns = Vec::new();
        let mut end = header_bytes;
        while at < header_bytes {
            let (kind, next) = varint(&record[..header_bytes.min(record.len())], at)?;
            let start = end;
            end = start.checked_add(value_bytes(kind))?;
            columns.push((kind, start..end));
            at = next;
        }
        if end == self.record_bytes && !columns.is_empty() { Some(columns) } else { None }
    }
}

/// The size of a value of this serial type.
fn value_bytes(kind: usize) -> usize {
    match kind {
        0..=4 => kind,
        5 => 6,
        6 | 7 => 8,
        8..=11 => 0,
        _ => (kind - 12) / 2,
    }
}

/// Returns where the function and the data are, if these are the columns of the table `small`. The ID takes no space.
fn small_row(columns: &[Column]) -> Option<(Range<usize>, Range<usize>)> {
    match columns {
        [(0 | 8, _), (1..=6, function), (12.., data)] if data.len() <= MAX_SMALL_BYTES => {
            Some((function.clone(), data.clone()))
        }
        _ => None,
    }
}

fn row_at(page: &[u8], at: usize) -> Option<Row> {
    let cell = Cell::at(page, at)?;
    let (function, data) = small_row(&cell.columns(page)?)?;
    let overflow = if cell.has_overflow() { pointer(page, cell.local.end)? } else { 0 };
    Some(Row {
        function: number(page, cell.local.start + function.start, function.len())? as i64,
        bytes: data.len(),
        local: cell.local.start + data.start..cell.local.end,
        overflow,
    })
}

/// Reads a big-endian number.
fn number(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(bytes.get(at..at + length)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
}

/// Reads a page number.
pub fn pointer(bytes: &[u8], at: usize) -> Option<u32> {
    number(bytes, at, POINTER_BYTES).map(|number| number as u32)
}

/// Reads a number of variable length. Returns it with the position behind it.
fn varint(bytes: &[u8], start: usize) -> Option<(usize, usize)> {
    /// The last of so many bytes contributes all of its bits.
    const MAX_BYTES: usize = 9;

    let mut value = 0_usize;
    let mut at = start;
    loop {
        let byte = usize::from(*bytes.get(at)?);
        at += 1;
        if at - start == MAX_BYTES {
            return Some(((value << 8) | byte, at));
        }
        value = (value << 7) | (byte & 0x7f);
        if byte < 0x80 {
            return Some((value, at));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_give_rows_within_the_page(
            kind in prop::sample::select(vec![INNER_INDEX, INNER_TABLE, LEAF_INDEX, LEAF_TABLE]),
            pattern in prop::collection::vec(prop_oneof![any::<u8>(), 0..20_u8, Just(0xff)], 1..40),
        ) {
            let mut page: Vec<u8> = pattern.into_iter().cycle().take(PAGE_BYTES).collect();
            page[0] = kind;
            classify(&page);
            let rows = search(&page);
            prop_assert!(rows.iter().map(|row| page[row.local.clone()].len()).sum::<usize>() <= MAX_SEARCHED_BYTES);
            prop_assert!(rows.iter().all(|row| row.local.len() <= row.bytes));
        }
    }
}
