//! Go's formats for numbers, durations and quoted strings, which etcd's flags and etcdctl's output use.

mod duration;
mod quote;

pub use duration::{DurationError, format_duration, parse_days, parse_duration};
pub use quote::{quote, unquote, unquote_prefix};

/// Why a number or a boolean cannot be parsed. It displays as the error of Go's package `strconv`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    /// The input is malformed.
    #[error("strconv.{function}: parsing {}: invalid syntax", quote(input.as_bytes()))]
    Syntax {
        /// The name of the Go function, such as `ParseInt`.
        function: &'static str,
        /// The text that was parsed.
        input: String,
    },
    /// The number does not fit into its type.
    #[error("strconv.{function}: parsing {}: value out of range", quote(input.as_bytes()))]
    OutOfRange {
        /// The name of the Go function, such as `ParseInt`.
        function: &'static str,
        /// The text that was parsed.
        input: String,
    },
}

/// Parses a signed integer in `radix`. Radix 0 accepts Go's integer literals: `0x1f`, `0o17`, `017`, `0b1`, `1_000`.
///
/// # Errors
/// The input is malformed or out of range.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, NumberError> {
    parse(text, radix, "ParseInt", i64::from_str_radix)
}

/// Parses an unsigned integer in `radix`. Radix 0 accepts Go's integer literals.
///
/// # Errors
/// The input is malformed or out of range.
pub fn parse_uint(text: &str, radix: u32) -> Result<u64, NumberError> {
    match text.starts_with('+') {
        true => Err(syntax_error("ParseUint", text)),
        false => parse(text, radix, "ParseUint", u64::from_str_radix),
    }
}

/// Parses a boolean in any spelling that Go accepts.
///
/// # Errors
/// The input is not one of these spellings.
pub fn parse_bool(text: &str) -> Result<bool, NumberError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(syntax_error("ParseBool", text)),
    }
}

/// Formats an I/O error as Go does, for example `no such file or directory`.
pub fn system_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" (os error ") {
        Some((text, _)) if error.raw_os_error().is_some() => text[..1].to_lowercase() + &text[1..],
        _ => text,
    }
}

fn parse<T>(
    text: &str,
    radix: u32,
    function: &'static str,
    parse: fn(&str, u32) -> Result<T, std::num::ParseIntError>,
) -> Result<T, NumberError> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let parsed = match radix {
        0 => {
            let (digits, radix) = literal(text).ok_or_else(|| syntax_error(function, text))?;
            parse(&digits, radix)
        }
        radix => parse(text, radix),
    };
    parsed.map_err(|error| match error.kind() {
        PosOverflow | NegOverflow => NumberError::OutOfRange { function, input: text.to_owned() },
        _ => syntax_error(function, text),
    })
}

/// Splits a Go integer literal into its signed digits and its radix. Returns `None` if it is malformed.
fn literal(text: &str) -> Option<(String, u32)> {
    let (sign, number) = text.split_at(usize::from(text.starts_with(['-', '+'])));
    let number = number.to_ascii_lowercase();
    let radixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let prefixed = radixes.iter().find_map(|&(prefix, radix)| {
        number.strip_prefix(prefix).filter(|digits| !digits.is_empty()).map(|digits| (digits, radix))
    });
    let (digits, radix) = match prefixed {
        Some((digits, radix)) => (digits.strip_prefix('_').unwrap_or(digits), radix),
        None => (number.as_str(), 10),
    };
    let is_separated = digits.split('_').all(|part| !part.is_empty() && !part.starts_with(['-', '+']));
    is_separated.then(|| (format!("{sign}{}", digits.replace('_', "")), radix))
}

fn syntax_error(function: &'static str, text: &str) -> NumberError {
    NumberError::Syntax { function, input: text.to_owned() }
}

/// Formats a byte count in powers of 1000 with at most one decimal place, for example `20 kB` or `2.1 GB`.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let (mut unit, mut scale) = (0, 1u128);
    while unit + 1 < UNITS.len() && u128::from(bytes) >= scale * 1000 {
        unit += 1;
        scale *= 1000;
    }
    // Round half up to tenths. A value of ten or more is shown without a decimal place.
    let tenths = (u128::from(bytes) * 10 + scale / 2) / scale;
    match tenths < 100 {
        true => format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit]),
        false => format!("{} {}", (u128::from(bytes) + scale / 2) / scale, UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units_and_few_digits() {
        let sizes = [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (24_576, "25 kB"),
            (2_147_483_648, "2.1 GB"),
        ];
        for (bytes, text) in sizes {
            assert_eq!(format_size(bytes), text);
        }
        assert_eq!(format_size(u64::MAX), "18 EB");
    }

    #[test]
    fn errors_of_files_read_as_in_go() {
        let error = std::fs::File::open("/no/such/file").unwrap_err();
        assert_eq!(system_error(&error), "no such file or directory");
    }

    #[test]
    fn bad_numbers_are_refused_in_gos_words() {
        assert_eq!(parse_int("x", 10).unwrap_err().to_string(), r#"strconv.ParseInt: parsing "x": invalid syntax"#);
        assert_eq!(parse_int("", 10).unwrap_err().to_string(), r#"strconv.ParseInt: parsing "": invalid syntax"#);
        assert_eq!(
            parse_int("9223372036854775808", 10).unwrap_err().to_string(),
            r#"strconv.ParseInt: parsing "9223372036854775808": value out of range"#
        );
        assert_eq!(parse_int("-7fffffffffffffff", 16), Ok(-i64::MAX));
        assert_eq!(parse_uint("+1", 16).unwrap_err().to_string(), r#"strconv.ParseUint: parsing "+1": invalid syntax"#);
        for (text, number) in [("0", 0), ("017", 15), ("0O17", 15), ("0x_1F", 31), ("-0b11", -3), ("1_000", 1000)] {
            assert_eq!(parse_int(text, 0), Ok(number), "{text}");
        }
        for bad in ["", "-", "0x", "08", "1__0", "_1", "1_", "0x-1", "--1", "1.0"] {
            assert!(parse_int(bad, 0).is_err(), "{bad}");
        }
        assert_eq!(parse_bool("yes").unwrap_err().to_string(), r#"strconv.ParseBool: parsing "yes": invalid syntax"#);
    }
}
