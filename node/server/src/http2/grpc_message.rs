//! The framing of gRPC messages. Each has a prefix, which holds a compression flag and the message's length.

/// The size of the prefix.
pub const PREFIX_BYTES: usize = 5;

/// Returns the prefix of a message of this `length`, or `None` if the length does not fit.
pub fn prefix(is_compressed: bool, length: usize) -> Option<[u8; PREFIX_BYTES]> {
    let [a, b, c, d] = u32::try_from(length).ok()?.to_be_bytes();
    Some([is_compressed.into(), a, b, c, d])
}

/// Returns an uncompressed `message` with its prefix.
///
/// # Panics
/// If the message has 4 GiB or more.
pub fn framed(message: &[u8]) -> Vec<u8> {
    [&prefix(false, message.len()).expect("the caller limits the message"), message].concat()
}

/// Returns the length of the message that `data` begins with, if its prefix is complete.
pub(crate) fn stated_length(data: &[u8]) -> Option<usize> {
    let &[_, length @ ..] = data.first_chunk::<PREFIX_BYTES>()?;
    Some(u32::from_be_bytes(length) as usize)
}

/// Returns the first message of `data` and the bytes after it, if that message is complete and uncompressed.
pub fn split_first(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = stated_length(data).filter(|_| data[0] == 0)?;
    data[PREFIX_BYTES..].split_at_checked(length)
}

/// Returns the message in `data`, if `data` is exactly one uncompressed message.
pub fn single(data: &[u8]) -> Option<&[u8]> {
    split_first(data).and_then(|(message, rest)| rest.is_empty().then_some(message))
}

/// Follows the boundaries of the messages in a stream. A frame can have several messages, or a part of one.
#[derive(Debug, Default)]
pub struct Boundaries {
    /// The incomplete prefix of the next message.
    prefix: Vec<u8>,
    missing_bytes: usize,
}

impl Boundaries {
    /// Advances `data` to the end of the next prefix, and returns the length in that prefix. Returns `None` once all of
    /// `data` is consumed.
    pub(crate) fn next_length(&mut self, data: &mut &[u8]) -> Option<usize> {
        let skipped = self.missing_bytes.min(data.len());
        self.missing_bytes -= skipped;
        *data = &data[skipped..];
        let (part, rest) = data.split_at((PREFIX_BYTES - self.prefix.len()).min(data.len()));
        self.prefix.extend(part);
        *data = rest;
        self.missing_bytes = stated_length(&self.prefix)?;
        self.prefix.clear();
        Some(self.missing_bytes)
    }

    /// Moves past `data`. Returns the length of a message whose prefix ends in `data`, but whose content does not.
    pub fn advance(&mut self, mut data: &[u8]) -> Option<usize> {
        std::iter::from_fn(|| self.next_length(&mut data)).last().filter(|_| self.missing_bytes > 0)
    }

    /// Returns the number of bytes that the current message still lacks.
    pub(crate) fn missing_bytes(&self) -> usize {
        self.missing_bytes
    }

    /// Returns whether the next byte begins a prefix.
    pub fn is_between_messages(&self) -> bool {
        self.prefix.is_empty() && self.missing_bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_found_however_a_stream_is_cut() {
        let stream = [framed(b"ab"), framed(b""), framed(&[7; 300])].concat();
        for size in 1..=stream.len() {
            let (mut boundaries, mut lengths) = (Boundaries::default(), Vec::new());
            for mut piece in stream.chunks(size) {
                lengths.extend(std::iter::from_fn(|| boundaries.next_length(&mut piece)));
            }
            assert_eq!(lengths, [2, 0, 300]);
            assert!(boundaries.is_between_messages());
        }
    }

    #[test]
    fn only_a_complete_uncompressed_message_is_single() {
        assert_eq!(single(&[0, 0, 0, 0, 1, 7]), Some(&[7][..]));
        for data in [&[][..], &[0, 0, 0, 0], &[0, 0, 0, 0, 1], &[1, 0, 0, 0, 1, 7], &[0, 0, 0, 0, 0, 7]] {
            assert_eq!(single(data), None, "{data:?}");
        }
    }
}
