//! Reads DER as strictly as Go's `crypto/x509` does. Each read returns `None` for a malformed element.
//!
//! `x509-parser` is not used for decisions, because it skips an optional field that it cannot parse. A list of excluded
//! names or of revoked certificates would then be empty.

use time::{Date, Month};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// A whole NULL element.
pub(crate) const NULL: &[u8] = &[0x05, 0x00];

/// The tag `[number]` of a primitive element.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[number]` of an element that contains other elements.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// Encoded elements that have not been read yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Der<'a>(pub(crate) &'a [u8]);

impl<'a> Der<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Whether the next element has this tag.
    pub(crate) fn starts_with(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// The tag and the content of the next element.
    pub(crate) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
                // A length must have its shortest form.
                (length >= 0x80 && digits[0] != 0).then_some((length, rest))?
            }
            _ => return None,
        };
        // Tags of several bytes do not occur in X.509.
        let (content, rest) = rest.split_at_checked(length).filter(|_| tag & 0x1f != 0x1f)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// The next element with its tag and length.
    pub(crate) fn encoded(&mut self) -> Option<&'a [u8]> {
        let before = self.0;
        self.any().map(|_| &before[..before.len() - self.0.len()])
    }

    /// The content of the next element, which must have this tag.
    pub(crate) fn read(&mut self, tag: u8) -> Option<Self> {
        self.any().filter(|(found, _)| *found == tag).map(|(_, content)| Self(content))
    }

    /// The content of the next element if it has this tag, and empty content otherwise.
    pub(crate) fn read_or_empty(&mut self, tag: u8) -> Option<Self> {
        if self.starts_with(tag) { self.read(tag) } else { Some(Self::default()) }
    }

    /// The result of `read` if the next element has this tag, and `Some(None)` otherwise.
    pub(crate) fn optional<T>(&mut self, tag: u8, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.starts_with(tag) { read(self).map(Some) } else { Some(None) }
    }

    /// The results of `read` for all remaining elements. `read` must consume at least one element.
    pub(crate) fn all<T>(mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.is_empty()).then(|| read(&mut self))).collect()
    }

    /// A boolean that is false if it is absent.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        match self.optional(BOOLEAN, |der| der.read(BOOLEAN))? {
            None | Some(Self([0])) => Some(false),
            Some(Self([0xff])) => Some(true),
            Some(_) => None,
        }
    }

    /// The bytes of an integer in two's complement. There is at least one.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.read(tag)?.0 {
            [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            bytes => Some(bytes),
        }
    }

    /// An integer of at most 64 bits.
    pub(crate) fn number(&mut self, tag: u8) -> Option<i64> {
        let (first, rest) = self.integer(tag)?.split_first().filter(|(_, rest)| rest.len() < 8)?;
        Some(rest.iter().fold(i64::from(first.cast_signed()), |number, byte| number << 8 | i64::from(*byte)))
    }

    /// The bytes of a bit string, and how many bits of the last byte are unused.
    pub(crate) fn bits(&mut self) -> Option<(&'a [u8], u8)> {
        let (&unused, bytes) = self.read(BIT_STRING)?.0.split_first()?;
        let zeros = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (u32::from(unused) <= zeros).then_some((bytes, unused))
    }

    /// The content of an object identifier whose numbers may have any size.
    pub(crate) fn long_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read(OID)?.0;
        (*oid.last()? < 0x80 && oid_numbers(oid).all(|number| number[0] != 0x80)).then_some(oid)
    }

    /// The content of an object identifier whose numbers have at most 31 bits.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let fits = |number: &[u8]| number.len() < 5 || number.len() == 5 && number[0] < 0x88;
        self.long_oid().filter(|oid| oid_numbers(oid).all(fits))
    }

    /// The object identifier and the encoded parameters of an AlgorithmIdentifier, given its content.
    pub(crate) fn algorithm(mut self) -> Option<(&'a [u8], &'a [u8])> {
        Some((self.oid()?, if self.is_empty() { &[] } else { self.encoded()? }))
    }

    /// A time, in seconds since 1970.
    pub(crate) fn time(&mut self) -> Option<i64> {
        let (tag, text) = self.any()?;
        let pairs = |digits: &[u8]| -> Option<Vec<u8>> {
            let is_right = digits.len().is_multiple_of(2) && digits.iter().all(u8::is_ascii_digit);
            is_right.then(|| digits.chunks(2).map(|two| (two[0] - b'0') * 10 + two[1] - b'0').collect())
        };
        let (digits, zone) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
        let offset = match (zone[0], &pairs(&zone[1..])?[..]) {
            (b'Z', []) => 0,
            (sign @ (b'+' | b'-'), &[hours @ 0..=24, minutes @ 0..60]) if hours + minutes > 0 => {
                (i64::from(hours) * 60 + i64::from(minutes)) * if sign == b'+' { 60 } else { -60 }
            }
            _ => return None,
        };
        let mut numbers = pairs(digits)?;
        if tag == UTC_TIME && matches!(numbers.len(), 5 | 6) {
            // The seconds are optional, and the years are 1950 to 2049.
            numbers.resize(6, 0);
            numbers.insert(0, if numbers[0] < 50 { 20 } else { 19 });
        } else if tag != GENERALIZED_TIME {
            return None;
        }
        let [century, year, month, day, hour, minute, second] = numbers[..] else { return None };
        let year = i32::from(century) * 100 + i32::from(year);
        let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
        Some(date.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp() - offset)
    }

    /// Whether the input is a list of well-formed elements that nest at most `depth` levels deep.
    pub(crate) fn nests_within(self, depth: u32) -> bool {
        let check = |der: &mut Self| {
            let (tag, content) = der.any()?;
            (tag & 0x20 == 0 || depth > 0 && Self(content).nests_within(depth - 1)).then_some(())
        };
        self.all(check).is_some()
    }
}

/// The encoded numbers of an object identifier.
fn oid_numbers(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_two_forms_and_may_have_a_zone() {
        let time = |tag: u8, text: &str| Der(&[&[tag, text.len() as u8], text.as_bytes()].concat()).time();
        assert_eq!(time(UTC_TIME, "700101000001Z"), Some(1));
        assert_eq!(time(UTC_TIME, "7001010100+0100"), Some(0));
        assert_eq!(time(UTC_TIME, "500101000000Z"), Some(-631_152_000));
        assert_eq!(time(GENERALIZED_TIME, "20500101000000Z"), Some(2_524_608_000));
        for text in ["700230000000Z", "700101000060Z", "700101000000", "700101000000+0000", "19700101000000Z"] {
            assert_eq!(time(UTC_TIME, text), None, "{text}");
        }
    }

    #[test]
    fn only_the_shortest_encoding_is_read() {
        assert_eq!(Der(&[2, 2, 0, 0x80]).number(INTEGER), Some(128));
        assert_eq!(Der(&[2, 1, 0xff]).number(INTEGER), Some(-1));
        for bytes in [&[2, 2, 0, 1][..], &[2, 0x81, 1, 1], &[2, 0], &[2, 2, 1]] {
            assert_eq!(Der(bytes).number(INTEGER), None, "{bytes:?}");
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = Der(&[0x30, 4, 0x30, 2, 5, 0]);
        assert!(nested.nests_within(2) && !nested.nests_within(1));
    }
}
