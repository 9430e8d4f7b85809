//! Splits a protobuf message into its fields, without a schema.

use std::collections::BTreeMap;

use crate::tree::{Budget, Error, Result};

/// One occurrence of a field.
#[derive(Clone, Copy)]
pub(crate) enum Wire<'a> {
    /// A varint, or the bits of a number with a fixed size.
    Number(u64),
    Bytes(&'a [u8]),
}

/// The occurrences of each field, by its number.
pub(crate) struct Fields<'a>(pub(crate) BTreeMap<u64, Vec<Wire<'a>>>);

impl<'a> Fields<'a> {
    /// Reads a message that is `depth` levels below the root of its value.
    pub(crate) fn parse(mut bytes: &'a [u8], budget: &mut Budget, depth: usize) -> Result<Self> {
        let mut fields = BTreeMap::<_, Vec<_>>::new();
        while !bytes.is_empty() {
            let (number, wire) = field(&mut bytes).ok_or(Error::Malformed)?;
            budget.spend(depth)?;
            fields.entry(number).or_default().push(wire);
        }
        Ok(Self(fields))
    }

    /// Returns the last occurrence of a field, which overrides the others.
    pub(crate) fn last(&self, number: u64) -> Option<Wire<'a>> {
        self.0.get(&number)?.last().copied()
    }

    /// Returns a string or a message. It is empty if the field is missing.
    pub(crate) fn bytes(&self, number: u64) -> Result<&'a [u8]> {
        match self.last(number) {
            None => Ok(&[]),
            Some(Wire::Bytes(bytes)) => Ok(bytes),
            Some(Wire::Number(_)) => Err(Error::Malformed),
        }
    }

    /// Returns a signed integer. It is 0 if the field is missing.
    pub(crate) fn integer(&self, number: u64) -> Result<i64> {
        match self.last(number) {
            None => Ok(0),
            Some(Wire::Number(bits)) => Ok(bits.cast_signed()),
            Some(Wire::Bytes(_)) => Err(Error::Malformed),
        }
    }
}

fn field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Wire<'a>)> {
    let tag = varint(bytes).filter(|tag| (1..1 << 29).contains(&(tag >> 3)))?;
    let little_endian = |bytes: &[u8]| bytes.iter().rfold(0, |bits, byte| (bits << 8) | u64::from(*byte));
    let wire = match tag & 7 {
        0 => Wire::Number(varint(bytes)?),
        1 => Wire::Number(little_endian(bytes.split_off(..8)?)),
        2 => {
            let length = usize::try_from(varint(bytes)?).ok()?;
            Wire::Bytes(bytes.split_off(..length)?)
        }
        5 => Wire::Number(little_endian(bytes.split_off(..4)?)),
        _ => return None,
    };
    Some((tag >> 3, wire))
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(10).position(|byte| *byte < 0x80)?;
    Some(bytes.split_off(..=last)?.iter().rfold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)))
}
