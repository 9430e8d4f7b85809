//! Little-endian numbers of 0 to 8 bytes, which are read as whole words and then masked.

pub(super) const WORD: usize = size_of::<u64>();
/// The largest number of each width.
pub(super) const MASKS: [u64; WORD + 1] = {
    let (mut masks, mut width) = ([0; WORD + 1], 1);
    while width <= WORD {
        masks[width] = u64::MAX >> (8 * (WORD - width));
        width += 1;
    }
    masks
};

#[inline]
pub(super) fn word(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("a word follows the last number"))
}

/// Returns the number of bytes that `number` needs.
pub(super) fn width(number: u64) -> u8 {
    (u64::BITS - number.leading_zeros()).div_ceil(8).to_le_bytes()[0]
}
