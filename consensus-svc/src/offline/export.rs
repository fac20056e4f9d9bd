//! `state export`: writes the pinset of a stopped peer as JSON.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use pinfold_common::formats::export::PrivatePins;
use pinfold_common::formats::json::{PinSource, PinWriter};
use pinfold_common::formats::pin_object::PinObjectLine;
use pinfold_common::machine::partial_file::PartialFile;
use pinfold_common::model::phrases::count;

use super::{ExportArgs, io_failed};
use crate::cluster::changes;
use crate::error::Result;
use crate::folder::state_folder::StateFolder;
use crate::store::OfflineState;

pub async fn run(folder: &StateFolder, arguments: &ExportArgs) -> Result<()> {
    run_on(arguments.from.as_deref().unwrap_or(folder.path()), &folder.scratch(), arguments).await
}

/// `scratch` is the path for a temporary folder.
pub async fn run_on(from: &Path, scratch: &Path, arguments: &ExportArgs) -> Result<()> {
    let state = OfflineState::open(from, scratch).await?;
    let mut private_pins = PrivatePins::new(arguments.without_privacy);
    let written = match arguments.file.as_deref() {
        None => match write(&state, &mut private_pins, &mut BufWriter::new(io::stdout().lock())).await {
            // The reader may close the pipe early, as in `state export | head`. This is not an error.
            Err(Failed::Write(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            Err(failed) => Err(failed.into_error(Path::new("standard output"))),
            Ok(()) => Ok(()),
        },
        Some(path) => to_file(&state, &mut private_pins, path).await,
    };
    if written.is_ok() {
        print_summary(&state);
        private_pins.note().iter().for_each(|note| eprintln!("{note}"));
    }
    state.close().await;
    written
}

enum Failed {
    Read(crate::error::Error),
    Write(io::Error),
}

impl Failed {
    fn into_error(self, path: &Path) -> crate::error::Error {
        match self {
            Failed::Read(error) => error,
            Failed::Write(error) => io_failed("write", path, &error),
        }
    }
}

async fn to_file(state: &OfflineState, private_pins: &mut PrivatePins, path: &Path) -> Result<()> {
    let failed = |error: io::Error| io_failed("write", path, &error);
    let mut file = PartialFile::create(path).map_err(failed)?;
    write(state, private_pins, &mut file).await.map_err(|failure| failure.into_error(path))?;
    file.finish().map_err(failed)
}

async fn write(state: &OfflineState, private_pins: &mut PrivatePins, out: &mut impl Write) -> Result<(), Failed> {
    let mut after = Vec::new();
    let mut lines = Vec::new();
    let mut writer = PinWriter::default();
    loop {
        let chunk = state.list(&after).await.map_err(|error| Failed::Read(error.into()))?;
        for pin in changes::decode(&chunk).map_err(|error| Failed::Read(error.into()))? {
            writer
                .append(&mut lines, &private_pins.prepare(pin), PinSource::Export)
                .map_err(|error| Failed::Read(error.into()))?;
        }
        out.write_all(&lines).map_err(Failed::Write)?;
        lines.clear();
        match chunk.next {
            Some(next) => after = next,
            None => break,
        }
    }
    let mut after = 0;
    loop {
        let objects = state.list_objects(after).await.map_err(|error| Failed::Read(error.into()))?;
        let Some(last) = objects.last() else { return out.flush().map_err(Failed::Write) };
        after = last.id;
        for object in objects {
            PinObjectLine::append(&mut lines, object).map_err(|error| Failed::Read(error.into()))?;
        }
        out.write_all(&lines).map_err(Failed::Write)?;
        lines.clear();
    }
}

/// Prints a summary to stderr, because stdout may contain the pinset.
fn print_summary(state: &OfflineState) {
    let pins = count(state.pin_count(), "pin");
    match state.last() {
        Some(last) => eprintln!("exported {pins}, as of log entry {} in term {}", last.index, last.term),
        None => eprintln!("exported {pins}"),
    }
    if state.unconfirmed > 0 {
        eprintln!(
            "the last {} entries in this peer's log may not be committed; they are included. Another peer may have a \
             newer state: compare the terms first, then the entries",
            state.unconfirmed
        );
    }
}
