//! Compares two values of a flag by the protection that they give.

use std::fs::canonicalize;
use std::time::Duration;

use quorate_etcd::go;
use quorate_etcd::initial_cluster::{parse_url, parts};
use quorate_tls::CipherSuites;

use super::HoldsMember;
use super::addresses::is_exposed;
use super::definition::{Flag, Kind, Stronger};
use super::file::{whole_number, yaml_boolean};
use super::flags::Flags;
use super::from_flags::token_lifetime;

impl Flag {
    /// Returns whether `value` is the default, in any spelling.
    pub(super) fn is_default(&self, value: &str) -> bool {
        if self.kind == Kind::Bool { boolean(value) == boolean(self.default) } else { value == self.default }
    }
}

/// Returns whether the value of `flag` in `flags` protects less than `asked` would. An invalid value asks for nothing.
pub(super) fn is_weaker(
    flags: &Flags,
    flag: &Flag,
    stronger: Stronger,
    asked: &str,
    holds_member: HoldsMember,
) -> bool {
    let actual = flags.text(flag.name);
    match stronger {
        Stronger::Neither | Stronger::MoreRecipients => false,
        Stronger::On => boolean(asked) == Some(true) && !flags.bool(flag.name),
        Stronger::Off => boolean(asked) == Some(false) && flags.bool(flag.name),
        Stronger::Value(strong) => asked.eq_ignore_ascii_case(strong) && actual != strong,
        // A name that is taken for this flag may belong to a switch, as in `archive: false`.
        Stronger::Set | Stronger::Same if boolean(asked) == Some(false) => false,
        Stronger::Set => !flags.differs_from_default(flag.name),
        Stronger::Occupied => holds_member(asked.as_ref(), None),
        Stronger::Several => parts(asked).count() > 1 && !flags.differs_from_default(flag.name),
        Stronger::Same => actual != asked && !is_same_file(actual, asked),
        Stronger::Higher => go::parse_uint(asked, 0).is_ok_and(|asked| flags.uint(flag.name) < asked),
        Stronger::Shorter => duration(asked).is_some_and(|asked| flags.duration(flag.name) > asked),
        Stronger::Longer => {
            duration(asked).is_some_and(|asked| or_forever(flags.duration(flag.name)) < or_forever(asked))
        }
        Stronger::ShorterTokens => has_longer_tokens(flags, flag, asked),
        Stronger::FewerAllowed if actual.is_empty() => allows_more("*", asked),
        Stronger::FewerAllowed | Stronger::FewerExceptions => allows_more(actual, asked),
        Stronger::FewerSuites => suites(actual).zip(suites(asked)).is_some_and(|(actual, asked)| actual.exceed(&asked)),
        Stronger::Encrypted => {
            let is_secure = |url| parse_url(url).is_ok_and(|url| url.is_secure());
            parts(asked).all(is_secure) && flags.urls(flag.name).iter().any(is_exposed)
        }
    }
}

/// Compares lifetimes, because `--auth-token` and `--auth-token-ttl` each set the lifetime of one type of token.
fn has_longer_tokens(flags: &Flags, flag: &Flag, asked: &str) -> bool {
    let ttl = flags.uint("auth-token-ttl");
    let asked = match flag.kind {
        Kind::Uint => go::parse_uint(asked, 0).ok().and_then(|ttl| token_lifetime("simple", ttl)),
        _ => token_lifetime(asked, ttl),
    };
    token_lifetime(flags.text("auth-token"), ttl).zip(asked).is_some_and(|(actual, asked)| actual > asked)
}

fn allows_more(actual: &str, asked: &str) -> bool {
    parts(actual).any(|item| !parts(asked).any(|listed| listed == item || listed == "*"))
}

fn is_same_file(one: &str, other: &str) -> bool {
    canonicalize(one).is_ok_and(|one| canonicalize(other).is_ok_and(|other| one == other))
}

fn boolean(text: &str) -> Option<bool> {
    go::parse_bool(&yaml_boolean(text)).ok()
}

/// Parses a duration as a flag or as a key of the file, where a plain number counts nanoseconds.
fn duration(text: &str) -> Option<Duration> {
    go::parse_days(&whole_number(text).map_or_else(|| text.to_owned(), |number| format!("{number}ns"))).ok()
}

fn or_forever(duration: Duration) -> Duration {
    if duration.is_zero() { Duration::MAX } else { duration }
}

fn suites(text: &str) -> Option<CipherSuites> {
    let names = Vec::from_iter(parts(text).map(str::to_owned));
    CipherSuites::parse(&names).ok().map(|(suites, _)| suites)
}
