//! Hashes a stream that is in revision order, but reads its values in the order of their rows.

use alloc::vec::Vec;

use crate::Revision;
use crate::format::crc32c::{Crc32c, Shift};
use crate::rows::{Rows, map_jobs};
use crate::store::value_parts::ValueParts;

/// The CRC-32C of a piece of the stream, with holes in place of the values.
#[derive(Default)]
pub(super) struct Digest {
    crc: Crc32c,
    /// The values that have not been read, in revision order, each with the part of its row.
    holes: Vec<(usize, Hole)>,
    bytes: u64,
    /// The number of bytes up to the end of the last hole.
    bytes_before_tail: u64,
}

/// A finished [`Digest`].
pub(super) struct Piece {
    crc: Crc32c,
    length: Shift,
    /// The holes by the part of their rows.
    holes: Vec<Vec<Hole>>,
}

#[derive(Clone, Copy)]
struct Hole {
    main: Revision,
    sub: u32,
    /// In a [`Digest`], the distance from the end of the previous hole to the end of this hole. In a [`Piece`], the
    /// distance from there to the end of the piece.
    shift: Shift,
}

impl Digest {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Leaves a hole for the value of the put at (`main`, `sub`), whose row is in `part`.
    pub(super) fn skip_value(&mut self, part: usize, (main, sub): (Revision, u32), bytes: u32) {
        self.crc.skip(bytes.into());
        self.bytes += u64::from(bytes);
        let shift = Shift::by(self.bytes - core::mem::replace(&mut self.bytes_before_tail, self.bytes));
        self.holes.push((part, Hole { main, sub, shift }));
    }

    pub(super) fn finish(mut self, parts: &ValueParts) -> Piece {
        let mut to_end = Shift::by(self.bytes - self.bytes_before_tail);
        for (_, hole) in self.holes.iter_mut().rev() {
            (hole.shift, to_end) = (to_end, to_end.plus(hole.shift));
        }
        let mut holes = parts.each::<Vec<Hole>>();
        self.holes.into_iter().for_each(|(part, hole)| holes[part].push(hole));
        holes.iter_mut().for_each(Vec::shrink_to_fit);
        Piece { crc: self.crc, length: to_end, holes }
    }
}

/// Appends consecutive `pieces` to `crc`, and fills their holes with one pass over the values. The result is meaningless if
/// the read is abandoned.
pub(super) fn append(crc: &mut Crc32c, pieces: &[Piece], rows: &dyn Rows, parts: &ValueParts) {
    let mut to_end = Shift::by(0);
    let distance = |piece: &Piece| {
        let next = to_end.plus(piece.length);
        core::mem::replace(&mut to_end, next)
    };
    let mut distances: Vec<Shift> = pieces.iter().rev().map(distance).collect();
    distances.reverse();
    pieces.iter().for_each(|piece| crc.append(piece.crc, piece.length));
    let read_part = |rows: &dyn Rows, part: usize| {
        let holes = pieces.iter().zip(&distances).flat_map(|(piece, distance)| {
            piece.holes[part].iter().map(|hole| Hole { shift: hole.shift.plus(*distance), ..*hole })
        });
        let (holes, mut terms): (Vec<Hole>, _) = (holes.collect(), 0);
        parts.scan(rows, part, &holes, |hole| (hole.main, hole.sub), |hole, value| terms ^= hole.shift.term(value));
        terms
    };
    map_jobs(rows, parts.len(), read_part).into_iter().for_each(|terms| crc.fill(terms));
}
