//! `ctl pin add`: pins a CID, a path, or all CIDs in a file.

use std::io::{BufRead as _, BufReader, Read, Take};
use std::path::Path;
use std::path::PathBuf;

use pinfold_common::Cid;
use pinfold_common::ids::{MAX_CID_TEXT_BYTES, parse_cid};
use pinfold_common::json::{PinSource, mode_from_name};
use pinfold_common::pin::{MAX_NAME_BYTES, Pin};
use pinfold_proto::api;

use super::bulk::{Bulk, Run};
use super::{change, parse_target, print_result, request_key};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::PinOptions;
use crate::commands::pin::options::PinResult;
use crate::commands::wait::Target;

/// Maximum length of a line in a file of CIDs.
const MAX_LINE_BYTES: usize = MAX_CID_TEXT_BYTES + MAX_NAME_BYTES;

#[derive(Clone, Debug, clap::Args)]
pub struct PinAdd {
    /// Content to pin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH")]
    pub target: Option<String>,
    /// Pin all CIDs in this file, or from standard input if FILE is -. Each line contains a CID, optionally followed by
    /// a name
    #[arg(long, value_name = "FILE", conflicts_with_all = ["target", "no_status", "wait_limit"])]
    pub from_file: Option<PathBuf>,
    /// With --from-file: list what would be pinned, without changing anything
    #[arg(long, requires = "from_file")]
    pub dry_run: bool,
    /// Number of copies; 0 for the configured default, -1 for a copy on every peer. Sets both --replication-min and
    /// --replication-max
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    /// Pin mode: `recursive`, or `direct` for only a single block [default: recursive]
    #[arg(long, value_parser = ["recursive", "direct"])]
    pub mode: Option<String>,
    #[command(flatten)]
    pub options: PinOptions,
    /// Remove the pin's existing metadata before applying --metadata
    #[arg(long)]
    pub clear_metadata: bool,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinAdd) -> Outcome {
    let request = api::PinRequest {
        max_depth: arguments.mode.as_deref().map(|mode| mode_from_name(mode).depth()),
        clear_metadata: arguments.clear_metadata,
        ..change(arguments.replication, &arguments.options)?
    };
    if let Some(path) = &arguments.from_file {
        return add_file(client, encoding, &arguments, path, &request).await;
    }
    let target = arguments.target.ok_or_else(|| Failure::local("pinning", "a CID or a path is required"))?;
    let cid = parse_target(&target)?;
    let request = api::PinRequest { cid: cid.map(|cid| cid.to_bytes()).unwrap_or_default(), ..request };
    let item = submit(client, target, cid, request).await?;
    let source = PinSource::Submitted { user_allocations: &[] };
    let target = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
    print_result(client, encoding, item, &arguments.result, source, target).await
}

/// Sends a pin request for `cid`, or for the path `target` if there is no CID.
pub async fn submit(
    client: &Client,
    target: String,
    cid: Option<Cid>,
    request: api::PinRequest,
) -> Result<api::PinnedItem, Failure> {
    let request_key = request_key();
    let item = match cid {
        Some(_) => client.pins().pin(api::PinItem { request: Some(request), request_key }).await?,
        None => {
            let path = target;
            client.pins().pin_path(api::PinPathRequest { path, request: Some(request), request_key }).await?
        }
    };
    Ok(item.into_inner())
}

/// Pins all CIDs in a file with the same options.
async fn add_file(
    client: &Client,
    encoding: Encoding,
    arguments: &PinAdd,
    path: &Path,
    options: &api::PinRequest,
) -> Outcome {
    let failed = |error: std::io::Error| Failure::local(format!("reading {}", path.display()), error);
    let input: Box<dyn Read + Send> = match path == Path::new("-") {
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(path).map_err(failed)?),
    };
    let mut bulk = Bulk::new(client, encoding, Run::of(arguments.dry_run), "pinned");
    if arguments.result.wait {
        bulk.track_content()?;
    }
    let mut work = add_lines(input, options, &mut bulk, &failed).await;
    if work.is_ok() {
        work = bulk.wait(arguments.result.waiting.wait_timeout).await;
    }
    bulk.finish(work)
}

async fn add_lines(
    input: Box<dyn Read + Send>,
    options: &api::PinRequest,
    bulk: &mut Bulk<'_>,
    failed: &impl Fn(std::io::Error) -> Failure,
) -> Outcome {
    let mut lines = BufReader::new(input).take(0);
    let mut number = 0;
    while let Some(line) = next_line(&mut lines).map_err(failed)? {
        number += 1;
        let Some((text, name)) = entry(&line) else { continue };
        let cid = match parse_cid(text) {
            Ok(cid) => cid,
            Err(error) => {
                bulk.refuse(text, &format!("line {number}: {}", error.message))?;
                continue;
            }
        };
        let name = name.map(str::to_owned).or_else(|| options.name.clone());
        bulk.pin(api::PinRequest { cid: cid.to_bytes(), name, ..options.clone() }).await?;
    }
    bulk.flush().await
}

/// Reads a line of limited length, with its line break. Returns `None` at the end.
fn next_line(lines: &mut Take<BufReader<Box<dyn Read + Send>>>) -> std::io::Result<Option<String>> {
    lines.set_limit(MAX_LINE_BYTES as u64 + 1);
    let mut line = Vec::new();
    if lines.read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.len() > MAX_LINE_BYTES {
        let message = format!("a line is longer than {MAX_LINE_BYTES} bytes; is this a list of CIDs?");
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, message));
    }
    let invalid = |_| std::io::Error::new(std::io::ErrorKind::InvalidData, "a line is not valid UTF-8");
    String::from_utf8(line).map(Some).map_err(invalid)
}

/// Splits a line into a CID and an optional name. Returns `None` for empty lines and comments.
fn entry(line: &str) -> Option<(&str, Option<&str>)> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return None;
    }
    match line.split_once(char::is_whitespace) {
        Some((cid, name)) => Some((cid, Some(name.trim_start()))),
        None => Some((line, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_contain_a_cid_and_an_optional_name_per_line() {
        assert_eq!(entry("bafy \t my photos \n"), Some(("bafy", Some("my photos"))));
        assert_eq!([entry("bafy\r\n"), entry("\n"), entry("# note")], [Some(("bafy", None)), None, None]);
        let input: Box<dyn Read + Send> = Box::new(std::io::Cursor::new(b"a b\nc".to_vec()));
        let mut lines = BufReader::new(input).take(0);
        assert_eq!(next_line(&mut lines).unwrap().as_deref(), Some("a b\n"));
        assert_eq!(next_line(&mut lines).unwrap().as_deref(), Some("c"));
        assert_eq!(next_line(&mut lines).unwrap(), None);
        let endless: Box<dyn Read + Send> = Box::new(std::io::repeat(b'x'));
        assert!(next_line(&mut BufReader::new(endless).take(0)).is_err());
    }
}
