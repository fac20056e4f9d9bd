//! The log of this process. Its levels can change while the process runs.

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tracing_subscriber::filter::{FilterExt as _, Targets};
use tracing_subscriber::{Layer, Registry, reload};

use super::export::LibraryEvents;
use super::format::LineFormat;
use super::levels::directives;
use super::output::{Format, LogFile, Output};
use crate::security::tls::ServiceKind;
use crate::{Error, Result};

/// The environment variable that sets the log levels of most Rust programs.
const LEVELS_VARIABLE: &str = "RUST_LOG";

/// Options of the log.
#[derive(Clone, Debug, PartialEq)]
pub struct LogOptions {
    /// A level, or a list like `info,raft:debug`. The environment variable `RUST_LOG` takes precedence.
    pub levels: String,
    pub format: Format,
    /// The file to write to instead of standard error.
    pub file: Option<LogFile>,
}

impl LogOptions {
    /// Returns the options for commands that people run: text on standard error.
    pub fn for_people() -> LogOptions {
        let format = if std::io::stderr().is_terminal() { Format::Auto } else { Format::NoColor };
        LogOptions { format, ..LogOptions::default() }
    }
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions { levels: String::new(), format: Format::from_environment().unwrap_or_default(), file: None }
    }
}

/// The parts of the log that can change while the process runs.
struct Running {
    output: Output,
    filter: reload::Handle<Targets, Registry>,
    levels: Mutex<Levels>,
}

/// The levels of this process.
#[derive(Clone, Debug, Default)]
pub struct Levels {
    pub configured: String,
    /// Levels set by [`change_levels`]. They take precedence over `configured`.
    pub changed: String,
}

static RUNNING: OnceLock<Running> = OnceLock::new();

/// Creates the layer that writes events to the log.
pub(super) fn layer(service: ServiceKind, options: &LogOptions) -> Result<impl Layer<Registry> + use<>> {
    let levels = Levels { configured: options.levels.clone(), changed: String::new() };
    let (filter, handle) = reload::Layer::new(levels.filter()?);
    let output = Output::open(options.file.as_ref())?;
    let format = LineFormat {
        service: service.name(),
        style: output.style(options.format),
        is_coloured: output.is_coloured(options.format),
        is_journal: output.is_journal(),
    };
    let writer = output.clone();
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false) // `LineFormat` colours only the level.
        .event_format(format)
        .with_writer(move || writer.clone());
    let running = Running { output, filter: handle, levels: Mutex::new(levels) };
    RUNNING.set(running).map_err(|_| Error::internal("the log was started twice"))?;
    Ok(lines.with_filter(filter.and(LibraryEvents::default())))
}

impl Levels {
    fn filter(&self) -> Result<Targets> {
        let variable = std::env::var(LEVELS_VARIABLE).unwrap_or_default();
        // Remove commas at both ends, because `Targets` reads an empty item as the level `error`.
        let variable = variable.trim_matches([',', ' ']);
        let directives = match variable {
            "" => directives(&format!("{},{}", self.configured, self.changed))?,
            configured if self.changed.is_empty() => configured.to_owned(),
            configured => format!("{configured},{}", directives(&self.changed)?),
        };
        directives.parse().map_err(|error| Error::invalid(format!("log level {directives:?}: {error}")))
    }
}

impl Running {
    fn set_levels(&self, change: impl FnOnce(&Levels) -> Levels) -> Result<()> {
        let mut levels = self.levels.lock();
        let new = change(&levels);
        self.filter
            .reload(new.filter()?)
            .map_err(|error| Error::internal(format!("change the log levels: {error}")))?;
        *levels = new;
        Ok(())
    }
}

/// Applies new levels and limits from the configuration, and opens the log file again. The format and the path of the
/// file stay the same.
pub fn reload(options: &LogOptions) -> Result<()> {
    let Some(running) = RUNNING.get() else { return Ok(()) };
    running.set_levels(|old| Levels { configured: options.levels.clone(), changed: old.changed.clone() })?;
    if let (Output::File(file), Some(LogFile { path, limits })) = (&running.output, &options.file) {
        let mut file = file.lock();
        file.set_limits(*limits);
        file.reopen().map_err(|error| Error::internal(format!("open {} again: {error}", path.display())))?;
    }
    Ok(())
}

/// Returns the current levels.
pub fn levels() -> Levels {
    RUNNING.get().map(|running| running.levels.lock().clone()).unwrap_or_default()
}

/// Changes the levels of some components, or of all, until the process ends. An empty list restores the configured
/// levels.
pub fn change_levels(levels: &str) -> Result<()> {
    let Some(running) = RUNNING.get() else { return Ok(()) };
    running.set_levels(|old| Levels { configured: old.configured.clone(), changed: levels.to_owned() })?;
    tracing::info!(levels, "changed the log levels");
    Ok(())
}
