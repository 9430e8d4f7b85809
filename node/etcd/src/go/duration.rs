//! Formats and parses durations as Go does: `1h2m3.5s`, `4.6ms`, `10µs`.

use std::time::Duration;

use super::quote;

/// Why a duration cannot be parsed. It displays as the error of Go's `time.ParseDuration`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The input is malformed or too large.
    #[error("time: invalid duration {}", quote(.0.as_bytes()))]
    Invalid(String),
    /// A number in the input has no unit.
    #[error("time: missing unit in duration {}", quote(.0.as_bytes()))]
    MissingUnit(String),
    /// A number in the input has a unit that Go does not know.
    #[error("time: unknown unit {} in duration {}", quote(unit.as_bytes()), quote(input.as_bytes()))]
    UnknownUnit {
        /// The unknown unit.
        unit: String,
        /// The text that was parsed.
        input: String,
    },
}

/// The length of each unit in nanoseconds.
const NANOS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Formats `duration` in hours, minutes and seconds. Below one second, it uses the largest unit that fits.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".into(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => decimal(nanos, 1_000) + "µs",
        1_000_000..1_000_000_000 => decimal(nanos, 1_000_000) + "ms",
        _ => {
            let minutes = nanos / 60_000_000_000;
            let seconds = decimal(nanos % 60_000_000_000, 1_000_000_000) + "s";
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, m) => format!("{m}m{seconds}"),
                (h, m) => format!("{h}h{m}m{seconds}"),
            }
        }
    }
}

/// Formats `value / unit` without trailing zeros. `unit` must be a power of ten.
fn decimal(value: u128, unit: u128) -> String {
    let width = unit.ilog10() as usize;
    let fraction = format!("{:0width$}", value % unit);
    match fraction.trim_end_matches('0') {
        "" => format!("{}", value / unit),
        digits => format!("{}.{digits}", value / unit),
    }
}

/// Parses a sequence of numbers with units. A negative duration becomes zero, because flags treat both alike.
///
/// # Errors
/// The input is malformed, or exceeds Go's maximum of about 292 years.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    parse(text, &[])
}

/// Parses a duration that may also have the unit `d` of 24 hours, such as `7d` or `1d12h`. Go lacks that unit.
///
/// # Errors
/// See [`parse_duration`].
pub fn parse_days(text: &str) -> Result<Duration, DurationError> {
    parse(text, &[("d", 86_400_000_000_000)])
}

fn parse(text: &str, more_units: &[(&str, u64)]) -> Result<Duration, DurationError> {
    let invalid = || DurationError::Invalid(text.to_owned());
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if unsigned == "0" {
        return Ok(Duration::ZERO);
    }
    if unsigned.is_empty() {
        return Err(invalid());
    }
    let (mut rest, mut total) = (unsigned, 0u64);
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, tail) = rest.split_at(end);
        let end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        if number.is_empty() || number == "." || number.matches('.').count() > 1 {
            return Err(invalid());
        }
        if unit.is_empty() {
            return Err(DurationError::MissingUnit(text.to_owned()));
        }
        let Some(&(_, nanos)) = NANOS.iter().chain(more_units).find(|(name, _)| *name == unit) else {
            return Err(DurationError::UnknownUnit { unit: unit.to_owned(), input: text.to_owned() });
        };
        total = scaled(number, nanos).and_then(|n| total.checked_add(n)).ok_or_else(invalid)?;
        rest = tail;
    }
    Ok(if text.starts_with('-') { Duration::ZERO } else { Duration::from_nanos(total) })
}

/// Multiplies the decimal `number` by `unit`, rounding down. Returns `None` if the result exceeds `i64::MAX`.
fn scaled(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole = if whole.is_empty() { 0 } else { whole.parse::<u64>().ok()? };
    let mut total = whole.checked_mul(unit)?;
    let mut place = unit;
    for digit in fraction.bytes() {
        place /= 10;
        total = total.checked_add(u64::from(digit - b'0') * place)?;
    }
    Some(total).filter(|&t| t <= i64::MAX as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_in_the_largest_fitting_unit() {
        let spans = [
            (0, "0s"),
            (999, "999ns"),
            (1_100, "1.1µs"),
            (4_600_000, "4.6ms"),
            (1_606_808, "1.606808ms"),
            (1_000_000_000, "1s"),
            (61_500_000_000, "1m1.5s"),
            (3_600_000_000_000, "1h0m0s"),
        ];
        for (nanos, text) in spans {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), text);
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
    }

    #[test]
    fn durations_are_read_with_fractions_and_sums() {
        assert_eq!(parse_duration("1.5h"), Ok(Duration::from_secs(5400)));
        assert_eq!(parse_duration(".5s"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1m30s10ms"), Ok(Duration::from_millis(90_010)));
        assert_eq!(parse_duration("-5s"), Ok(Duration::ZERO));
    }

    #[test]
    fn bad_durations_are_refused_in_gos_words() {
        assert_eq!(parse_duration("x").unwrap_err().to_string(), r#"time: invalid duration "x""#);
        assert_eq!(parse_duration("").unwrap_err().to_string(), r#"time: invalid duration """#);
        assert_eq!(parse_duration("5").unwrap_err().to_string(), r#"time: missing unit in duration "5""#);
        assert_eq!(parse_duration("5y").unwrap_err().to_string(), r#"time: unknown unit "y" in duration "5y""#);
        assert_eq!(parse_duration("99999999999h").unwrap_err().to_string(), r#"time: invalid duration "99999999999h""#);
    }
}
