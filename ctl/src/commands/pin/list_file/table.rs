//! Lists with columns, as spreadsheets and dashboards export them: CSV and TSV, with or without titles.

use std::fs::File;
use std::io::{self, BufRead as _};

use csv::{ReaderBuilder, StringRecord, Trim};
use pinfold_common::content_address::{Content, to_cid};
use pinfold_common::size::parse_size;
use pinfold_common::time::{OfDay, parse_time};

use super::{Entries, Entry, from_start, problem};

const DELIMITERS: [u8; 3] = *b"\t,;";
/// Titles of the column with the content, without punctuation. Earlier ones take precedence.
const ADDRESS_TITLES: [&str; 9] =
    ["cid", "rootcid", "ipfscid", "contentid", "ipfspinhash", "ipfshash", "hash", "root", "url"];
const NAME_TITLES: [&str; 5] = ["name", "pinname", "metadataname", "filename", "title"];
/// `ipfs pin remote ls` prints one of these between the CID and the name.
const REMOTE_STATUSES: [&str; 4] = ["queued", "pinning", "pinned", "failed"];
/// A longer cell is a mistyped CID rather than a title.
const MAX_TITLE_BYTES: usize = 30;

#[derive(Clone, Copy, Debug)]
pub struct Table {
    delimiter: u8,
    /// Whether quotation marks enclose cells. Many programs write TSV in which they are ordinary characters.
    has_quoting: bool,
    /// Number of the line after which the pins begin.
    titles_until: u64,
    columns: usize,
    address: usize,
    name: Option<usize>,
}

impl Table {
    pub fn recognise(sample: &[(u64, String)], copy: &File) -> io::Result<Option<Table>> {
        let mut titles_until = 0;
        for (number, line) in sample {
            let first_word = line.split_whitespace().next().unwrap_or_default();
            let table = match widest_row(line) {
                Some((delimiter, cells)) if cells.iter().all(|cell| to_cid(cell).is_err()) => {
                    Table::with_titles(*number, delimiter, &cells)
                }
                // A CID without a name does not show the form.
                Some((_, cells)) if cells.len() == 1 && !line.contains('"') => continue,
                Some((b'\t', cells)) if cells.len() == 2 && to_cid(first_word).is_ok() && !is_quoted(&cells, line) => {
                    return Ok(None);
                }
                Some((b',' | b';', _)) | None if Content::parse(first_word).is_ok() => return Ok(None),
                Some((delimiter, cells)) => {
                    Table { titles_until, ..Table::without_titles(*number, delimiter, &cells)? }
                }
                None => {
                    let is_title = line.split(['\t', ',', ';', ' ']).all(|word| word.len() <= MAX_TITLE_BYTES);
                    let is_first_line = *number == sample[0].0;
                    if is_title && is_first_line {
                        titles_until = *number;
                    }
                    continue;
                }
            };
            return match broken_quotation(copy, table.delimiter)? {
                None => Ok(Some(table)),
                Some(_) if table.delimiter == b'\t' => Ok(Some(Table { has_quoting: false, ..table })),
                Some(line) => Err(problem(line, "a quotation mark begins a cell, but none ends it")),
            };
        }
        Ok(None)
    }

    fn with_titles(line: u64, delimiter: u8, titles: &StringRecord) -> Table {
        let address = column(titles, &ADDRESS_TITLES).unwrap_or_default();
        let name = column(titles, &NAME_TITLES);
        Table { delimiter, has_quoting: true, titles_until: line, columns: titles.len(), address, name }
    }

    /// Takes the first two columns for the CID and the name, in any order.
    fn without_titles(line: u64, delimiter: u8, cells: &StringRecord) -> io::Result<Table> {
        let cids: Vec<usize> = (0..cells.len()).filter(|at| to_cid(&cells[*at]).is_ok()).collect();
        match cids[..] {
            [0] if cells.len() == 3 && REMOTE_STATUSES.contains(&&cells[1]) => {
                Ok(Table { delimiter, has_quoting: true, titles_until: 0, columns: 3, address: 0, name: Some(2) })
            }
            [address @ (0 | 1)] if !cells.get(1 - address).is_some_and(is_figure) => {
                let columns = cells.len();
                let name = (cells.len() > 1).then_some(1 - address);
                Ok(Table { delimiter, has_quoting: true, titles_until: 0, columns, address, name })
            }
            _ => Err(problem(line, "the meaning of the columns is unclear; add a first line such as cid,size,name")),
        }
    }

    pub fn description(&self) -> String {
        let format = if self.delimiter == b'\t' { "TSV" } else { "CSV" };
        let names = self.name.map_or_else(|| "no names".to_owned(), |name| format!("names in column {}", name + 1));
        format!("{format} with CIDs in column {} and {names}", self.address + 1)
    }

    pub fn entries(self, copy: &File) -> io::Result<Entries<'_>> {
        let rows = reader(self.delimiter).quoting(self.has_quoting).from_reader(from_start(copy)?).into_records();
        Ok(Box::new(rows.map(move |row| self.entry(&row?)).filter_map(Result::transpose)))
    }

    fn entry(&self, row: &StringRecord) -> io::Result<Option<Entry>> {
        let line = row.position().map_or(0, csv::Position::line);
        let address = row.get(self.address).unwrap_or_default();
        let is_comment = row.get(0).is_some_and(|first| first.starts_with('#')) && Content::parse(address).is_err();
        if line <= self.titles_until || is_comment || row.iter().all(str::is_empty) {
            return Ok(None);
        }
        // With a missing or an additional cell, the others may be in the wrong columns.
        let last_needed = self.name.map_or(self.address, |name| name.max(self.address));
        let is_cut_short = (2..self.columns).contains(&row.len()) && last_needed >= row.len();
        let has_extra_cell = row.iter().skip(self.columns).any(|cell| !cell.is_empty());
        if has_extra_cell || (is_cut_short && self.address > 0) {
            let found = row.len();
            let expected = self.columns;
            let advice = "put names that contain the separator in quotation marks";
            return Err(problem(line, format!("{found} columns, but the first line has {expected}; {advice}")));
        }
        let name = self.name.and_then(|column| row.get(column)).unwrap_or_default();
        Ok(Some(Entry::new(line, address, name)))
    }
}

fn reader(delimiter: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true).trim(Trim::All);
    builder
}

/// Returns the delimiter that splits a line into the row with the most cells, and these cells.
fn widest_row(line: &str) -> Option<(u8, StringRecord)> {
    let splits = DELIMITERS.into_iter().map(|delimiter| (delimiter, cells(line, delimiter)));
    splits.filter(|(_, cells)| is_row(cells)).min_by_key(|(_, cells)| std::cmp::Reverse(cells.len()))
}

fn cells(line: &str, delimiter: u8) -> StringRecord {
    reader(delimiter).from_reader(line.as_bytes()).into_records().next().and_then(Result::ok).unwrap_or_default()
}

/// Whether a cell is a number, a size or a time rather than a name.
fn is_figure(cell: &str) -> bool {
    let is_number = !cell.is_empty() && !cell.contains(char::is_alphabetic);
    is_number || parse_size(cell).is_ok() || parse_time(cell, OfDay::Start).is_ok()
}

/// Whether the cells are titles, or describe a pin.
fn is_row(cells: &StringRecord) -> bool {
    column(cells, &ADDRESS_TITLES).is_some() || cells.iter().any(|cell| to_cid(cell).is_ok())
}

/// Whether the last cell is in quotation marks.
fn is_quoted(cells: &StringRecord, line: &str) -> bool {
    line.ends_with('"') && cells.iter().next_back().is_some_and(|cell| !line.ends_with(&format!("\t{cell}")))
}

/// Finds the column that has one of the titles.
fn column(titles: &StringRecord, known: &[&str]) -> Option<usize> {
    let plain = |title: &str| title.to_lowercase().replace(|character: char| !character.is_alphanumeric(), "");
    known.iter().find_map(|known| titles.iter().position(|title| plain(title) == *known))
}

/// Returns the line of a quoted cell that does not end properly. The CSV library would accept it, and join rows.
fn broken_quotation(copy: &File, delimiter: u8) -> io::Result<Option<u64>> {
    let mut open_since = None;
    for (number, line) in (1..).zip(from_start(copy)?.lines()) {
        let line = line?;
        let mut bytes = line.trim_end().bytes().peekable();
        let mut is_at_start = open_since.is_none();
        while let Some(byte) = bytes.next() {
            match (byte, open_since) {
                (b'"', None) if is_at_start => open_since = Some(number),
                (b'"', Some(_)) if bytes.next_if_eq(&b'"').is_some() => {}
                (b'"', Some(_)) if bytes.peek().is_none_or(|next| *next == delimiter) => open_since = None,
                (b'"', Some(_)) => return Ok(open_since),
                _ => {}
            }
            is_at_start = byte == delimiter && open_since.is_none();
        }
    }
    Ok(open_since)
}
