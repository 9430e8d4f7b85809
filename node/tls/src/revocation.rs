//! Certificate revocation lists (CRLs). As in etcd, only their serial numbers count.

use crate::certificate::trim_serial;
use crate::der::{Der, GENERALIZED_TIME, INTEGER, SEQUENCE, UTC_TIME, constructed};

/// The serial numbers in one or more DER-encoded lists, without sign and leading zeros. `None` if any part is malformed.
pub(crate) fn serials(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut rest = Der(der);
    let mut serials = read_list(&mut rest)?;
    // Scripts and editors add a newline after a list.
    while let more @ [_, ..] = rest.0.trim_ascii_start() {
        rest = Der(more);
        serials.extend(read_list(&mut rest)?);
    }
    Some(serials)
}

fn read_list(input: &mut Der<'_>) -> Option<Vec<Vec<u8>>> {
    let mut outer = input.read(SEQUENCE)?;
    let mut fields = outer.read(SEQUENCE)?;
    // The signature and its algorithm.
    outer.read(SEQUENCE)?;
    outer.bits()?;
    // The version, the signature's algorithm, the issuer, and the times of this update and the next.
    fields.read_or_empty(INTEGER)?;
    fields.read(SEQUENCE)?;
    fields.read(SEQUENCE)?;
    fields.time()?;
    if fields.starts_with(UTC_TIME) || fields.starts_with(GENERALIZED_TIME) {
        fields.time()?;
    }
    let serials = fields.read_or_empty(SEQUENCE)?.all(|entries| {
        let mut entry = entries.read(SEQUENCE)?;
        let serial = magnitude(entry.integer(INTEGER)?);
        entry.time()?;
        entry.read_or_empty(SEQUENCE)?;
        entry.is_empty().then_some(serial)
    })?;
    fields.read_or_empty(constructed(0))?;
    fields.is_empty().then_some(serials)
}

/// The absolute value of an integer in two's complement, which is what etcd compares.
fn magnitude(integer: &[u8]) -> Vec<u8> {
    let mut bytes = integer.to_vec();
    if integer[0] >= 0x80 {
        let mut carry = true;
        for byte in bytes.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
        }
    }
    trim_serial(&bytes).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence(parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[SEQUENCE, u8::try_from(content.len()).unwrap()], &content[..]].concat()
    }

    fn list(serials: &[&[u8]]) -> Vec<u8> {
        let (time, empty) = (b"\x17\x0d300101000000Z", sequence(&[]));
        let entries: Vec<u8> = serials.iter().flat_map(|serial| sequence(&[serial, time])).collect();
        sequence(&[&sequence(&[&empty, &empty, time, &sequence(&[&entries])]), &empty, &[3, 1, 0]])
    }

    #[test]
    fn joined_lists_are_all_read() {
        let joined = [list(&[&[2, 1, 7], &[2, 2, 0, 0x80]]), list(&[&[2, 1, 0xfe]]), b"\n".to_vec()].concat();
        assert_eq!(serials(&joined).unwrap(), [[7], [0x80], [2]]);
    }

    #[test]
    fn one_malformed_entry_refuses_the_list() {
        assert_eq!(serials(&list(&[&[2, 1, 7], &[4, 1, 8]])), None);
        assert_eq!(serials(&[list(&[&[2, 1, 7]]), vec![SEQUENCE]].concat()), None);
        assert_eq!(serials(&[]), None);
    }
}
