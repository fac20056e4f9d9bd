//! Reads a list of pins in any form in which people have one. The whole list is checked before its first entry is
//! returned, so an ambiguous list changes nothing.

mod json;
mod lines;
mod table;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _};

use pinfold_common::model::pin::PinMode;
use pinfold_common::text;

use self::lines::Listing;
use self::table::Table;

/// Maximum length of a line. A line of JSON may contain a whole list.
const MAX_LINE_BYTES: u64 = 1024 * 1024;
/// Number of lines from which the form is recognised.
const SAMPLE_LINES: usize = 100;

/// One pin of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub line: u64,
    /// A CID, a path or a URL. It has not been checked.
    pub address: String,
    pub name: Option<String>,
    pub mode: Option<PinMode>,
}

impl Entry {
    fn new(line: u64, address: &str, name: &str) -> Entry {
        let name = (!name.is_empty()).then(|| name.to_owned());
        Entry { line, address: address.to_owned(), name, mode: None }
    }
}

type Entries<'a> = Box<dyn Iterator<Item = io::Result<Entry>> + 'a>;

enum Form {
    Lines(Listing),
    Table(Table),
    Json,
}

pub struct List {
    /// A temporary copy of the list in UTF-8.
    copy: File,
    form: Form,
    is_windows_1252: bool,
}

impl List {
    pub fn read(input: impl Read) -> io::Result<List> {
        let mut text = text::Reader::new(input);
        let mut copy = BufWriter::new(tempfile::tempfile()?);
        let is_json = copy_text(&mut text, &mut copy)?;
        let copy = copy.into_inner().map_err(io::IntoInnerError::into_error)?;
        let form = if is_json { Form::Json } else { recognise(&copy)? };
        let list = List { copy, form, is_windows_1252: text.is_windows_1252() };
        for entry in list.entries()? {
            entry?;
        }
        Ok(list)
    }

    /// Says how the list was understood.
    pub fn description(&self) -> String {
        let form = match &self.form {
            Form::Lines(listing) => listing.description().to_owned(),
            Form::Table(table) => table.description(),
            Form::Json => "JSON; only CIDs, names and modes are used".to_owned(),
        };
        if self.is_windows_1252 { format!("{form} (in Windows-1252)") } else { form }
    }

    pub fn entries(&self) -> io::Result<Entries<'_>> {
        match &self.form {
            Form::Lines(listing) => listing.entries(&self.copy),
            Form::Table(table) => table.entries(&self.copy),
            Form::Json => Ok(json::entries(from_start(&self.copy)?)),
        }
    }
}

/// Copies the text, and refuses lines that no list has. Returns whether the text is JSON.
fn copy_text(text: &mut impl io::BufRead, copy: &mut impl io::Write) -> io::Result<bool> {
    let mut line = Vec::new();
    let mut is_json = None;
    for number in 1.. {
        line.clear();
        if text.take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut line)? == 0 {
            break;
        }
        if is_json.is_none() {
            is_json = line.trim_ascii().first().map(|first| b"{[".contains(first));
        }
        if line.contains(&0) {
            return Err(problem(number, "this is not text; if it is a spreadsheet, save it as CSV"));
        }
        if line.len() as u64 > MAX_LINE_BYTES && is_json != Some(true) {
            return Err(problem(number, format!("longer than {MAX_LINE_BYTES} bytes; is this a list of CIDs?")));
        }
        copy.write_all(&line)?;
    }
    Ok(is_json == Some(true))
}

fn recognise(copy: &File) -> io::Result<Form> {
    let sample: Vec<(u64, String)> = significant_lines(copy)?.take(SAMPLE_LINES).collect::<io::Result<_>>()?;
    if let Some(listing) = Listing::recognise(&sample, copy)? {
        return Ok(Form::Lines(listing));
    }
    match Table::recognise(&sample, copy)? {
        Some(table) => Ok(Form::Table(table)),
        None => Ok(Form::Lines(Listing::Plain)),
    }
}

fn from_start(mut copy: &File) -> io::Result<BufReader<&File>> {
    copy.rewind()?;
    Ok(BufReader::new(copy))
}

/// Returns the lines with their numbers, except empty lines and comments.
fn significant_lines(copy: &File) -> io::Result<impl Iterator<Item = io::Result<(u64, String)>>> {
    let is_significant = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let lines = (1..).zip(from_start(copy)?.lines()).map(|(number, line)| line.map(|line| (number, line)));
    Ok(lines.filter(move |line| line.as_ref().map_or(true, |(_, line)| is_significant(line))))
}

fn problem(line: u64, why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "QmSzu3L6oQjMT6YAT3Zjw31J1ghHh4Rco4A2CR5hiam9xe";
    const B: &str = "bafybeidxcuxct2gv6jcfi3nhk3362q33crgvbseqjddx2u4mzf27y525gy";
    const PIN: &str = "PIN | Repl. Factor: -1 | Allocations: [everywhere] | Recursive | Metadata: no | Exp: ∞";

    /// Reads a list in which `<A>` and `<B>` stand for CIDs, and describes its entries in the same way.
    fn read(text: &str) -> Result<String, String> {
        let text = text.replace("<A>", A).replace("<B>", B).replace("<PIN>", PIN);
        let list = List::read(text.as_bytes()).map_err(|error| error.to_string())?;
        let entries = list.entries().unwrap().map(Result::unwrap).map(|entry| {
            let name = entry.name.map(|name| format!("={name}")).unwrap_or_default();
            format!("{}{name}{}", entry.address, if entry.mode == Some(PinMode::Direct) { "!" } else { "" })
        });
        Ok(entries.collect::<Vec<_>>().join(" + ").replace(A, "<A>").replace(B, "<B>"))
    }

    #[test]
    fn every_form_gives_the_same_pins() {
        for text in [
            "\u{feff}<A> \t holiday photo \r\n\r\n# a comment\r\n<B>\r\n",
            "CID name\n<A> holiday photo\n<B>",
            "<A>\tholiday photo\n<B>\n",
            "<A>\tholiday photo\t700000\t2026-01-02\n<B>\t\t1\t2026-01-02\n",
            "<A>, holiday photo\n<B>\n",
            "holiday photo,<A>\n,<B>\n",
            "size,Name,CID\n7,\"holiday photo\",\"<A>\"\n1,,<B>\n,,\n",
            "sep=;\nMy pins;;\n;;\nipfs_pin_hash;size;File name\n<A>;0,7;holiday photo\n<B>;1;\n",
            "Kennung;Bezeichnung\n<A>;holiday photo\n<B>;\n",
            "<A> recursive holiday photo\nbafkqaaa indirect\n<B> recursive \n",
            "<A>\tpinned\tholiday photo\n<B>\tqueued\t\n",
            "<A> | holiday photo | <PIN>\n<B> |  | <PIN>\n",
            "<A> | holiday photo:\n    > peer0 : PINNED | 2026-01-02\n<B>:\n    > peer0 : PINNED\n",
            "added bafkqaaa holiday photo/a\nadded <A> holiday photo\nadded <B> <B>\n",
            "{\"cid\":\"<A>\",\"name\":\"holiday photo\"}\n{\"cid\":{\"/\":\"<B>\"}}",
            "[\n{\"Cid\":\"<A>\",\"Type\":\"recursive\",\"Name\":\"holiday photo\"},\n\"<B>\"]",
            r#"{"Keys":{"<A>":{"Type":"recursive","Name":"holiday photo"},"x":{"Type":"indirect"},"<B>":{}}}"#,
            r#"{"count":2,"results":[{"pin":{"cid":"<A>","name":"holiday photo"}},{"pin":{"cid":"<B>"}}]}"#,
        ] {
            assert_eq!(read(text).as_deref(), Ok("<A>=holiday photo + <B>"), "{text}");
        }
    }

    #[test]
    fn names_and_modes_are_kept_exactly() {
        for (text, expected) in [
            ("<A> one, two; \"three\"\n<B> direct mail", "<A>=one, two; \"three\" + <B>=direct mail"),
            ("<A>\t\"quoted\" name\t1\n", "<A>=\"quoted\" name"),
            ("<A>\t2026\n", "<A>=2026"),
            ("<A> <B> before\n<B> recursive functions\n", "<A>=<B> before + <B>=recursive functions"),
            ("<A> <A>\n<B> copy of <A>\n", "<A>=<A> + <B>=copy of <A>"),
            ("name,cid\n\"a, \"\"b\"\"\nc\",<A>\n#1,<B>\n", "<A>=a, \"b\"\nc + <B>=#1"),
            ("<A> | a | b | <PIN>\n", "<A>=a | b"),
            ("<A> | a | PIN-DIRECT | Repl. Factor: 1--1 | Allocations: [] | Direct\n", "<A>=a!"),
            ("<A> direct\n<B> direct mail\n", "<A>! + <B>=mail!"),
            ("CID  COPIES  NAME\n<A>  2  a shortened na…\n", "<A>"),
            ("added <A> a\nadded <B> \n", "<B>"),
            ("ipfs://<A>\n/ipfs/<B>/a,b y\nnonsense\n", "ipfs://<A> + /ipfs/<B>/a,b=y + nonsense"),
            ("", ""),
        ] {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_list_is_refused_with_its_line() {
        for (text, line, cause) in [
            ("<A>,one\n<B>,two, or three\n", 2, "3 columns"),
            ("cid,name\n<A>,\"open\n<B>,two\n", 2, "quotation mark"),
            ("<A>,700000,holiday\n", 1, "first line"),
            ("<A>,1.2 MB,holiday\n", 1, "first line"),
            ("<A>,2026-01-02T10:00:00Z,holiday\n", 1, "first line"),
            ("<A>,<B>\n", 1, "first line"),
            ("<A> <B> <A>\n", 1, "more than one CID"),
            ("<A>\t<B>\n", 1, "more than one CID"),
            ("<A> direct mail\n", 1, "ipfs pin ls"),
            ("<A> one\n<B> | two | <PIN>\n", 2, "another form"),
            ("<A> one\n<B> indirect\n", 2, "another form"),
            ("<A> | one | <PIN>\n<B> | tw", 2, "pin ls"),
            ("added <A> folder/a\n", 1, "root"),
            ("{\"cid\":\"<A>\"}\n{\"Hash\":\"<B>\"}", 2, "no CID"),
            ("PK\u{3}\u{4}\0\0", 1, "CSV"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(&format!("line {line}: ")) && error.contains(cause), "{text}: {error}");
        }
        assert!(List::read(io::repeat(b'x')).is_err());
    }
}
