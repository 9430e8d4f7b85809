//! Explains a number that has a unit although its flag takes none, or the reverse.

use std::time::Duration;

use quorate_etcd::go::parse_duration;

use crate::config::Kind;
use crate::config::table::find;

/// Suggests a correction if the flag `name` takes a number or a duration, and has refused `value`.
pub(super) fn hint(name: &str, value: &str) -> Option<String> {
    let flag = find(name)?;
    if matches!(flag.kind, Kind::Duration | Kind::Days) {
        return value.parse::<u32>().ok().map(|_| format!("Add a unit to {name}, for example {value}s."));
    }
    if !matches!(flag.kind, Kind::Int | Kind::Uint | Kind::Uint32) || value.parse::<i128>().is_ok() {
        return None;
    }
    let (about, duration) = (flag.description().concat(), parse_duration(&value.replace(' ', "")).ok());
    let in_units = |unit: Duration| exact(duration?.as_nanos(), unit.as_nanos()).map(|number| number.to_string());
    let (unit, example) = match name {
        _ if name.ends_with("-megabytes") => ("megabytes", None),
        _ if name.ends_with("-bytes") => ("bytes", in_bytes(value)),
        _ if about.contains("milliseconds") => ("milliseconds", in_units(Duration::from_millis(1))),
        _ if about.contains("number of seconds") => ("seconds", in_units(Duration::from_secs(1))),
        _ => return Some(format!("{name} takes a whole number without a unit.")),
    };
    let example = example.map(|number| format!(" For {value}, write {number}.")).unwrap_or_default();
    Some(format!("{name} takes a whole number of {unit} without a unit.{example}"))
}

/// Returns the quotient if it is a positive whole number. A rounded example would suggest another setting.
fn exact(dividend: u128, divisor: u128) -> Option<u128> {
    (dividend > 0 && dividend.is_multiple_of(divisor)).then(|| dividend / divisor)
}

/// Converts a size such as `8GB` or `1.5 Mi`. People use `GB` for both meanings, so that gets both numbers.
fn in_bytes(text: &str) -> Option<String> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let (number, unit) = (number.trim(), unit.to_ascii_uppercase());
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = u128::from([whole, fraction].concat().parse::<u64>().ok()?);
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let (letter, rest) = unit.split_at(1);
    let power = u32::try_from("KMGT".find(letter)?).ok()? + 1;
    let [decimal, binary] = [1000_u128, 1024].map(|base| exact(digits * base.pow(power), scale));
    match (rest, binary) {
        ("I" | "IB", Some(binary)) => Some(binary.to_string()),
        ("" | "B", Some(binary)) => Some(format!("{}, or {binary} for {number} {letter}iB", decimal?)),
        ("" | "B", None) => Some(decimal?.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::config::CommandLine;

    /// Returns the hints for a value on the command line, in a variable and in the file.
    fn hints(name: &str, value: &str) -> [Option<String>; 3] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{name}: {value}\n")).unwrap();
        let variable = (format!("ETCD_{}", name.to_uppercase().replace('-', "_")), value.to_owned());
        [
            CommandLine::parse(&[format!("--{name}={value}")], &[].into()),
            CommandLine::parse(&[], &[variable].into()),
            CommandLine::parse(&[format!("--config-file={}", file.path().display())], &[].into()),
        ]
        .map(|parsed| super::super::usage::hint(&parsed.err()?))
    }

    #[test]
    fn a_number_with_a_unit_is_converted() {
        for (name, value, expected) in [
            ("quota-backend-bytes", "8GB", "bytes without a unit. For 8GB, write 8000000000, or 8589934592 for 8 GiB."),
            ("max-request-bytes", "1.5 Mi", "For 1.5 Mi, write 1572864."),
            ("quota-backend-bytes", "much", "a whole number of bytes without a unit."),
            ("election-timeout", "1s", "milliseconds without a unit. For 1s, write 1000."),
            ("heartbeat-interval", "50ms", "For 50ms, write 50."),
            ("auth-token-ttl", "5m", "seconds without a unit. For 5m, write 300."),
            ("heartbeat-interval", "100us", "milliseconds without a unit."),
            ("auth-token-ttl", "1500ms", "seconds without a unit."),
            ("quota-backend-bytes", "1.1GB", "For 1.1GB, write 1100000000."),
            ("quota-backend-bytes", "0GB", "bytes without a unit."),
            ("snapshot-count", "10k", "snapshot-count takes a whole number without a unit."),
        ] {
            for hint in hints(name, value) {
                assert!(hint.as_ref().is_some_and(|hint| hint.ends_with(expected)), "{name} {value}: {hint:?}");
            }
        }
        let expected = "Add a unit to grpc-keepalive-timeout, for example 5s.";
        assert_eq!(hints("grpc-keepalive-timeout", "5")[0].as_deref(), Some(expected));
        assert_eq!(hints("pre-vote", "1s"), [None, None, None]);
    }
}
