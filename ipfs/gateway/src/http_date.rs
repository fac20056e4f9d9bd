//! The dates of HTTP, as Unix seconds. Unlike other libraries, `time` also has those before 1970, which scanned photos
//! may have.

use time::format_description::FormatItem;
use time::macros::{datetime, format_description};
use time::{OffsetDateTime, PrimitiveDateTime};

const FORMAT: &[FormatItem<'_>] =
    format_description!("[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT");
const FIRST_SECOND: i64 = datetime!(0001-01-01 00:00:00 UTC).unix_timestamp();
const LAST_SECOND: i64 = datetime!(9999-12-31 23:59:59 UTC).unix_timestamp();

pub fn format(seconds: i64) -> String {
    let date = OffsetDateTime::from_unix_timestamp(seconds.clamp(FIRST_SECOND, LAST_SECOND));
    date.ok().and_then(|date| date.format(FORMAT).ok()).unwrap_or_default()
}

/// Only `httpdate` knows the two obsolete formats, which servers must accept.
pub fn parse(text: &str) -> Option<i64> {
    let date = PrimitiveDateTime::parse(text, FORMAT).ok().map(PrimitiveDateTime::assume_utc);
    date.or_else(|| httpdate::parse_http_date(text).ok().map(OffsetDateTime::from)).map(OffsetDateTime::unix_timestamp)
}
