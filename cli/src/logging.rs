//! Logging to stderr: timestamps, etcdutl's line format and the `--debug` switch.

use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use crate::json;

static DEBUG: AtomicBool = AtomicBool::new(false);

/// Enables debug logs, for `--debug`.
pub(crate) fn enable_debug() {
    DEBUG.store(true, Ordering::Relaxed);
}

/// Whether debug logs are enabled.
pub(crate) fn debug_enabled() -> bool {
    DEBUG.load(Ordering::Relaxed)
}

/// The current time in UTC, as `2026-11-20T09:18:55.547Z`.
pub fn timestamp() -> String {
    format(OffsetDateTime::now_utc())
}

/// Logs a line at info level, in etcdutl's format.
pub fn info(text: &str, fields: &impl Serialize) {
    eprintln!("{}\tinfo\t{text}\t{}", timestamp(), json::text(fields));
}

fn format(time: OffsetDateTime) -> String {
    const FORMAT: &[BorrowedFormatItem<'_>] =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    time.format(FORMAT).expect("the format has only fields of a date and a time")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_milliseconds() {
        let time = OffsetDateTime::from_unix_timestamp_nanos(1_795_166_335_547_999_999).unwrap();
        assert_eq!(format(time), "2026-11-20T09:18:55.547Z");
        assert_eq!(format(OffsetDateTime::UNIX_EPOCH), "1970-01-01T00:00:00.000Z");
    }
}
