//! Decides when a certificate's expiry needs attention, and describes it.

/// The length of a day in seconds.
pub const DAY: i64 = 86_400;
/// A certificate is reported if it expires in fewer than this many days.
pub(crate) const WARNING_DAYS: i64 = 30;

/// The current Unix time.
pub fn now() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp()
}

/// The number of whole days from `now` until the Unix time `not_after`. It is negative once that time has passed.
pub fn days_left(not_after: i64, now: i64) -> i64 {
    not_after.saturating_sub(now).div_euclid(DAY)
}

/// Returns a phrase such as `expires in 3 days`, or `None` if the Unix time `not_after` is far enough away.
pub fn warning(not_after: i64, now: i64) -> Option<String> {
    match days_left(not_after, now) {
        ..0 => Some("has expired".to_owned()),
        0 => Some("expires within a day".to_owned()),
        1 => Some("expires in 1 day".to_owned()),
        days @ 2..WARNING_DAYS => Some(format!("expires in {days} days")),
        WARNING_DAYS.. => None,
    }
}
