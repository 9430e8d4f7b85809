//! CRC-32C, including the arithmetic to add the parts of a stream in any order.
//!
//! A CRC is a remainder of polynomials over GF(2), so it is linear. The CRC of a stream is the CRC of the same stream
//! with zeros in place of one part, plus that part's remainder, shifted by the number of bytes that follow the part.

/// The generator polynomial without its highest term. Bit 31 is the coefficient of x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The CRC-32C of the bytes so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Crc32c(u32);

impl Crc32c {
    /// Appends `bytes` to the stream.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0 = append(self.0, bytes);
    }

    /// Returns the checksum.
    #[must_use]
    pub fn finalize(self) -> u32 {
        self.0
    }

    /// Appends this many zeros, which [`Crc32c::fill`] can replace later.
    pub(crate) fn skip(&mut self, bytes: u64) {
        self.0 = !multiply(!self.0, Shift::by(bytes).0);
    }

    /// Appends a stream of this `length`, whose checksum is `other`.
    pub(crate) fn append(&mut self, other: Self, length: Shift) {
        self.0 = multiply(self.0, length.0) ^ other.0;
    }

    /// Replaces skipped bytes. `terms` is the XOR of [`Shift::term`] for each of the parts.
    pub(crate) fn fill(&mut self, terms: u32) {
        self.0 ^= terms;
    }
}

/// A distance of n bytes in a stream, as the remainder of x⁸ⁿ.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shift(u32);

impl Shift {
    const NONE: Self = Self(1 << 31);

    pub(crate) fn by(bytes: u64) -> Self {
        /// Element `[place][digit]` is the distance of `digit << (8 * place)` bytes.
        static POWERS: [[Shift; 256]; 8] = {
            let (mut powers, mut unit, mut place) = ([[Shift::NONE; 256]; 8], Shift(Shift::NONE.0 >> 8), 0);
            while place < powers.len() {
                let mut digit = 1;
                while digit < 256 {
                    powers[place][digit] = powers[place][digit - 1].plus(unit);
                    digit += 1;
                }
                unit = powers[place][255].plus(unit);
                place += 1;
            }
            powers
        };
        let digits = bytes.to_le_bytes().into_iter().zip(&POWERS).filter(|(digit, _)| *digit != 0);
        digits.map(|(digit, powers)| powers[usize::from(digit)]).reduce(Self::plus).unwrap_or(Self::NONE)
    }

    /// Returns the sum of two distances.
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self(multiply(self.0, other.0))
    }

    /// Returns the contribution of `part` to a checksum, if it ends at this distance from the end of the stream.
    pub(crate) fn term(self, part: &[u8]) -> u32 {
        multiply(!append(u32::MAX, part), self.0)
    }
}

/// Multiplies two polynomials modulo the generator.
const fn multiply(left: u32, right: u32) -> u32 {
    /// Element `[place][byte]` is the remainder of x³² times that byte of a polynomial.
    static REMAINDERS: [[u32; 256]; 4] = {
        let (mut remainders, mut at) = ([[0; 256]; 4], 0_u32);
        while at < 4 * 256 {
            let (mut remainder, mut steps) = ((at % 256) << (8 * (at / 256)), 0);
            while steps < 32 {
                remainder = (remainder >> 1) ^ (POLYNOMIAL & (remainder & 1).wrapping_neg());
                steps += 1;
            }
            remainders[at as usize / 256][at as usize % 256] = remainder;
            at += 1;
        }
        remainders
    };
    let [a, b, c, d, low_terms @ ..] = (carryless_product(left, right) << 1).to_le_bytes();
    let [first, second, third, fourth] = &REMAINDERS;
    u32::from_le_bytes(low_terms) ^ first[a as usize] ^ second[b as usize] ^ third[c as usize] ^ fourth[d as usize]
}

/// Multiplies without carries. An ordinary product of every fourth bit has room for its carries in the bits between.
const fn carryless_product(left: u32, right: u32) -> u64 {
    const fn bits(number: u64, offset: u32) -> u64 {
        number & 0x1111_1111_1111_1111 << (offset % 4)
    }
    let (mut product, mut pair) = (0, 0);
    while pair < 16 {
        let (a, b) = (pair / 4, pair % 4);
        product ^= bits(bits(left as u64, a).wrapping_mul(bits(right as u64, b)), a + b);
        pair += 1;
    }
    product
}

/// Returns the checksum of a stream that had the checksum `before`, and then received `bytes`.
fn append(before: u32, bytes: &[u8]) -> u32 {
    #[cfg(feature = "hardware-crc")]
    return crc32c::crc32c_append(before, bytes);
    #[cfg(not(feature = "hardware-crc"))]
    {
        static CRC: crc::Crc<u32, crc::Table<16>> = crc::Crc::<u32, crc::Table<16>>::new(&crc::CRC_32_ISCSI);
        let mut digest = CRC.digest_with_initial((!before).reverse_bits());
        digest.update(bytes);
        digest.finalize()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pieces_and_holes_add_up_to_the_whole_stream(pieces: [Vec<u8>; 3]) {
            let [first, hole, last] = &pieces;
            let (mut crc, mut rest) = (Crc32c::default(), Crc32c::default());
            crc.update(first);
            rest.skip(hole.len() as u64);
            rest.update(last);
            crc.append(rest, Shift::by((hole.len() + last.len()) as u64));
            crc.fill(Shift::by(last.len() as u64).term(hole));
            prop_assert_eq!(crc.finalize(), crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(&pieces.concat()));
        }

        #[test]
        fn distances_of_any_size_add_up(a in 0..u64::MAX / 2, b in 0..u64::MAX / 2) {
            prop_assert_eq!(Shift::by(a).plus(Shift::by(b)).0, Shift::by(a + b).0);
        }
    }
}
