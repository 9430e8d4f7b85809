//! Parses the IDs of leases and members. Text shows them in hexadecimal, and JSON in decimal. Both forms can consist of
//! digits alone, so a decimal ID needs a prefix.

use crate::{go, terminal};

/// The prefix of a decimal ID. The name etcdctl does not accept it.
pub(crate) const DECIMAL: &str = "dec:";

/// Parses a lease ID.
pub(crate) fn lease(text: &str) -> Result<i64, go::NumberError> {
    let (digits, radix) = split(text);
    match go::parse_uint(digits, radix) {
        // A client may choose a negative ID, which we print as its two's complement.
        Ok(id) if radix == 16 && terminal::is_enabled() => Ok(id.cast_signed()),
        _ => go::parse_int(digits, radix),
    }
}

/// Parses a member ID.
pub(crate) fn member(text: &str) -> Result<u64, go::NumberError> {
    let (digits, radix) = split(text);
    go::parse_uint(digits, radix)
}

/// Returns a further line for the message about the invalid ID `text`, or nothing if the ID does not look decimal.
pub(crate) fn advice(text: &str) -> String {
    match terminal::is_enabled() && text.parse::<i128>().is_ok() {
        true => format!("\nIf this is a decimal ID, as in JSON, write {DECIMAL}{text}."),
        false => String::new(),
    }
}

fn split(text: &str) -> (&str, u32) {
    text.strip_prefix(DECIMAL).filter(|_| terminal::is_enabled()).map_or((text, 16), |digits| (digits, 10))
}
