//! The formats of log lines: text for people, and JSON for programs.

use std::fmt::{self, Write as _};

use serde::Serialize;
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::FormatItem;
use time::macros::format_description;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

use crate::machine::terminal::is_harmful;

const TIME: &[FormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Text,
    Json,
}

/// Formats one event as one line.
#[derive(Clone, Copy, Debug)]
pub struct LineFormat {
    pub service: &'static str,
    pub style: Style,
    pub is_coloured: bool,
    /// Whether lines go to the journal, which has its own fields for the time, the service and the priority.
    pub is_journal: bool,
}

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let level = event.metadata().level();
        if self.is_journal {
            write!(out, "<{}>", priority(*level))?;
        }
        match self.style {
            Style::Json => out.write_str(&json(self.service, context, event)?)?,
            Style::Text => {
                if !self.is_journal {
                    write!(out, "{} {} {}: ", now(), Coloured(*level, self.is_coloured), self.service)?;
                }
                // The target of a log event is usually its module, which only developers need to know. Other targets,
                // such as that of the audit log, are always shown.
                let target = event.metadata().target();
                if *level >= Level::DEBUG || event.metadata().module_path() != Some(target) {
                    write!(out, "{target}: ")?;
                }
                let mut text = String::new();
                context.field_format().format_fields(Writer::new(&mut text), event)?;
                for span in spans(context) {
                    write!(text, " {span}")?;
                }
                // Escape control characters, because values may come from clients and other peers, and must not look
                // like separate log lines.
                for letter in text.chars() {
                    match is_harmful(letter) {
                        true => write!(out, "{}", letter.escape_default())?,
                        false => out.write_char(letter)?,
                    }
                }
            }
        }
        out.write_char('\n')
    }
}

fn now() -> String {
    OffsetDateTime::now_utc().format(TIME).unwrap_or_default()
}

/// Converts a level to the priority that the systemd journal and syslog use.
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

/// Displays the name of a level, padded to a fixed width. The name is coloured if the second value is true.
struct Coloured(Level, bool);

impl fmt::Display for Coloured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // ANSI codes of foreground colours.
        const RED: u8 = 31;
        const GREEN: u8 = 32;
        const YELLOW: u8 = 33;
        const BLUE: u8 = 34;

        let Coloured(level, is_coloured) = *self;
        let colour = match level {
            Level::ERROR => RED,
            Level::WARN => YELLOW,
            Level::INFO => GREEN,
            _ => BLUE,
        };
        match is_coloured {
            true => write!(f, "\x1b[{colour}m{:<5}\x1b[0m", level.as_str()),
            false => write!(f, "{:<5}", level.as_str()),
        }
    }
}

/// The spans around an event, such as the request that caused it, from the outermost to the innermost.
fn spans<S, N>(context: &FmtContext<'_, S, N>) -> Vec<String>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    let scope = context.event_scope().into_iter().flat_map(|scope| scope.from_root());
    let described = scope.map(|span| {
        let extensions = span.extensions();
        let fields = extensions.get::<FormattedFields<N>>().map_or("", |formatted| formatted.fields.as_str());
        format!("{}{{{fields}}}", span.name())
    });
    described.collect()
}

#[derive(Serialize)]
struct JsonLine<'a> {
    time: String,
    level: String,
    service: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    fields: Map<String, Value>,
    target: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    spans: Vec<String>,
}

fn json<S, N>(service: &str, context: &FmtContext<'_, S, N>, event: &Event<'_>) -> Result<String, fmt::Error>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    let mut fields = JsonFields(Map::new());
    event.record(&mut fields);
    let JsonFields(mut fields) = fields;
    let line = JsonLine {
        time: now(),
        level: event.metadata().level().as_str().to_lowercase(),
        service,
        message: fields.shift_remove("message"),
        fields,
        target: event.metadata().target(),
        spans: spans(context),
    };
    serde_json::to_string(&line).map_err(|_| fmt::Error)
}

/// Collects the fields of an event.
struct JsonFields(Map<String, Value>);

impl JsonFields {
    fn insert(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.insert(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.insert(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.insert(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.insert(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.insert(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.insert(field, value);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Returns the lines that `log` writes in this format.
    fn lines(style: Style, is_journal: bool, log: impl FnOnce()) -> String {
        let out = Arc::new(Mutex::new(Vec::new()));
        struct Shared(Arc<Mutex<Vec<u8>>>);
        impl std::io::Write for Shared {
            fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
                self.0.lock().unwrap().write(bytes)
            }
            fn flush(&mut self) -> std::io::Result<()> {
                Ok(())
            }
        }
        let writer = out.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .event_format(LineFormat { service: "monitor-svc", style, is_coloured: false, is_journal })
            .with_writer(move || Shared(writer.clone()))
            .finish();
        tracing::subscriber::with_default(subscriber, log);
        String::from_utf8(std::mem::take(&mut *out.lock().unwrap())).unwrap()
    }

    #[test]
    fn people_see_one_line_with_the_service_for_each_event() {
        let text = lines(Style::Text, false, || {
            let span = tracing::info_span!("request", method = "GET");
            span.in_scope(|| tracing::warn!(peer = 7, error = %"a\nb \u{1b}[2J", "no answer"));
        });
        let (time, rest) = text.split_once(' ').unwrap();
        assert_eq!((time.len(), time.chars().last()), (24, Some('Z')), "{text}");
        assert!(rest.starts_with("WARN  monitor-svc: no answer peer=7 error=a\\nb \\u{1b}[2J "), "{text}");
        assert!(rest.ends_with(" request{method=\"GET\"}\n") && !text.contains('\u{1b}'), "{text:?}");
    }

    #[test]
    fn the_journal_gets_a_priority_for_each_line() {
        let log = || {
            tracing::error!("one\ntwo");
            tracing::info!(count = 3, "three");
        };
        assert_eq!(lines(Style::Text, true, log), "<3>one\\ntwo\n<6>three count=3\n");
    }

    #[test]
    fn programs_get_typed_fields() {
        let text = lines(Style::Json, false, || tracing::info!(count = 3, full = true, name = "a\"b", "three"));
        let line: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(line["fields"], serde_json::json!({"count": 3, "full": true, "name": "a\"b"}));
        assert_eq!((&line["message"], &line["level"]), (&"three".into(), &"info".into()));
        assert_eq!(line["service"], "monitor-svc");
    }
}
