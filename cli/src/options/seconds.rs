//! The flags `--ttl` and `--wait`, which take a number of seconds, or a time with units such as `90s` or `1d`.

use std::time::Duration;

use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::go;

/// Returns the value of `flag`.
pub(crate) fn duration(args: &Args, flag: &str) -> Result<Duration> {
    let text = args.string(flag);
    let invalid = || Failure::bad_args(format!("--{flag} needs seconds, or a time such as 30s or 5m, but is {text:?}"));
    parse(text).ok_or_else(invalid)
}

/// Returns the value of `flag` in whole seconds.
pub(crate) fn ttl(args: &Args, flag: &str) -> Result<i64> {
    let text = args.string(flag);
    match parse(text).filter(|ttl| ttl.subsec_nanos() == 0).and_then(|ttl| ttl.as_secs().try_into().ok()) {
        Some(seconds @ 1..) => Ok(seconds),
        _ => {
            Err(Failure::bad_args(format!("--{flag} needs whole seconds above 0, such as 30s or 5m, but is {text:?}")))
        }
    }
}

fn parse(text: &str) -> Option<Duration> {
    let has_unit = text.ends_with(char::is_alphabetic);
    if has_unit { go::parse_days(text).ok() } else { Duration::try_from_secs_f64(text.parse().ok()?).ok() }
}
