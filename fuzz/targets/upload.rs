//! Uploads files and directories. The first line of the input has the options, as in the query of `POST /add`. The
//! first character of each further line says what the line contains:
//!
//! - `d`, `f` or `l`: the path of a new directory, file or symlink
//! - `+`: data of the current file
//! - `.`: the end of the current file

#![no_main]

use api_gateway::add::{AddParams, Format, Input, Reports, Shape, clean_name};
use bytes::Bytes;
use ipfs_unixfs::{Attributes, Chunker, Layout};
use pinfold_common::Result;
use pinfold_common::query::Query;
use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::upload::upload;

fn params(query: &Query) -> Result<AddParams> {
    let raw_leaves = query.flag("raw-leaves", false)?;
    Ok(AddParams {
        shape: Shape {
            layout: Layout::parse(query.get("layout"))?,
            chunker: Chunker::parse(query.get("chunker"))?,
            raw_leaves: (!query.get("raw-leaves").is_empty()).then_some(raw_leaves),
            cid_version: u32::try_from(query.integer("cid-version")?).unwrap_or(u32::MAX),
            hash: query.get("hash").to_owned(),
            wrap_with_directory: query.flag("wrap-with-directory", false)?,
            ..Shape::default()
        },
        reports: Reports { progress: query.flag("progress", false)?, ..Reports::default() },
        format: Format::Unixfs,
        ..AddParams::default()
    })
}

fn input(line: &[u8]) -> Option<Input> {
    let (kind, rest) = line.split_first()?;
    let path = || clean_name(rest).ok();
    let attributes = Attributes::default();
    Some(match kind {
        b'd' => Input::Directory { path: path()?, attributes },
        b'f' => Input::File { path: path()?, attributes },
        b'l' => Input::Symlink { path: path()?, target: rest.into(), attributes },
        b'+' => Input::Data(Bytes::copy_from_slice(rest)),
        b'.' => Input::EndOfFile,
        _ => return None,
    })
}

fuzz_target!(|data: &[u8]| {
    let mut lines = data.split(|byte| *byte == b'\n');
    let options = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let Ok(params) = params(&Query::parse(Some(&options))) else { return };
    // An invalid upload may fail. If an upload succeeds, `upload` checks that the stored DAG is complete.
    let _ = upload(params, lines.filter_map(input).collect());
});
