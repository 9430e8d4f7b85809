//! Rearranges a client's HTTP/2 frames to stay within limits that h2 has and Go does not.
//!
//! | h2 closes the connection after | so this module |
//! |---|---|
//! | 100 empty DATA frames in the connection's life | drops them |
//! | about 33,000 small DATA frames that no call has read yet | joins those of a stream that arrive together |
//! | 80 CONTINUATION frames in one header block, however small | collects the block and cuts it into full frames |

use bytes::BytesMut;

use crate::http2::hpack::{BLOCK_BYTES_MAX, Fields};
use crate::listener::frame::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADER_BYTES, HEADERS, Header, PADDED, PAYLOAD_BYTES_MAX, PRIORITY,
};

/// h2 counts a DATA frame as small if its payload is shorter than this.
const SMALL_BYTES: usize = 256;
/// Processing pauses at this much output, because rewritten headers can be thousands of times larger than their input.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// The frames that one client sends.
#[derive(Default)]
pub(super) struct Frames {
    fields: Fields,
    block: Option<Block>,
    /// Consecutive small DATA frames with their stream IDs. Empty between calls of [`Frames::process`].
    small: Vec<(u32, BytesMut)>,
    /// The client has violated the protocol. h2 is closing the connection, and further input is discarded.
    is_broken: bool,
}

/// A header block that continues in the next frame.
struct Block {
    /// The header of its HEADERS frame.
    first: Header,
    bytes: Vec<u8>,
    /// The size of its frames, with their headers, so that empty frames count towards the limit too.
    received: usize,
}

impl Frames {
    /// Moves complete frames from `input` to `output`. Unchanged frames are not copied.
    pub(super) fn process(&mut self, input: &mut BytesMut, output: &mut BytesMut) {
        while let Some(&head) = input.first_chunk().filter(|_| !self.is_broken && output.len() < OUTPUT_BYTES_MAX) {
            let header = Header::decode(head);
            if header.length > PAYLOAD_BYTES_MAX {
                self.fail(head, output);
            } else if input.len() < HEADER_BYTES + header.length {
                break;
            } else if self.take(header, input.split_to(HEADER_BYTES + header.length), output).is_none() {
                // h2 answers a CONTINUATION frame without a HEADERS frame with GOAWAY and PROTOCOL_ERROR.
                self.fail(Header { length: 0, kind: CONTINUATION, ..header }.encode(), output);
            }
        }
        self.join_small(output);
        if self.is_broken {
            input.clear();
        }
    }

    /// Ends the output with a frame header that h2 rejects, so that the client is told why it is disconnected.
    fn fail(&mut self, invalid: [u8; HEADER_BYTES], output: &mut BytesMut) {
        self.join_small(output);
        output.extend_from_slice(&invalid);
        self.is_broken = true;
    }

    /// Processes one frame. Returns `None` if it violates the protocol or makes a header block too large.
    fn take(&mut self, header: Header, frame: BytesMut, output: &mut BytesMut) -> Option<()> {
        let Header { length, kind, flags, stream } = header;
        if let Some(mut block) = self.block.take() {
            block.received += frame.len();
            if kind != CONTINUATION || stream != block.first.stream || block.received > BLOCK_BYTES_MAX {
                return None;
            }
            block.bytes.extend_from_slice(&frame[HEADER_BYTES..]);
            if flags & END_HEADERS == 0 {
                self.block = Some(block);
            } else {
                write_block(block.first, &self.fields.filter(&block.bytes)?, output);
            }
            return Some(());
        }
        if kind == DATA && flags & (END_STREAM | PADDED) == 0 && length < SMALL_BYTES && stream != 0 {
            if length > 0 {
                self.small.push((stream, frame));
            }
            return Some(());
        }
        self.join_small(output);
        if kind == HEADERS {
            let fragment = fragment(flags, &frame[HEADER_BYTES..])?;
            if flags & END_HEADERS == 0 {
                self.block = Some(Block { first: header, bytes: fragment.to_vec(), received: frame.len() });
                return Some(());
            }
            if let std::borrow::Cow::Owned(rewritten) = self.fields.filter(fragment)? {
                write_block(header, &rewritten, output);
                return Some(());
            }
        }
        output.unsplit(frame);
        Some(())
    }

    /// Writes the small DATA frames that were held back, as few frames as possible for each stream.
    fn join_small(&mut self, output: &mut BytesMut) {
        self.small.sort_by_key(|(stream, _)| *stream);
        for frames in self.small.chunk_by_mut(|(a, _), (b, _)| a == b) {
            if let [(_, only)] = frames {
                output.unsplit(std::mem::take(only));
                continue;
            }
            let payloads: Vec<&[u8]> = frames.iter().map(|(_, frame)| &frame[HEADER_BYTES..]).collect();
            for payload in payloads.concat().chunks(PAYLOAD_BYTES_MAX) {
                write(DATA, 0, frames[0].0, payload, output);
            }
        }
        self.small.clear();
    }
}

/// Returns the payload of a HEADERS frame without padding and priority, or `None` if it is too short for them.
fn fragment(flags: u8, payload: &[u8]) -> Option<&[u8]> {
    const PRIORITY_BYTES: usize = 5;
    let (&padding, rest) = if flags & PADDED == 0 { (&0, payload) } else { payload.split_first()? };
    let start = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    rest.get(start..rest.len().checked_sub(padding.into())?)
}

/// Writes a header block in full frames. `first` is the header of the HEADERS frame that it began in.
fn write_block(first: Header, mut block: &[u8], output: &mut BytesMut) {
    let (mut kind, mut flags) = (HEADERS, first.flags & END_STREAM);
    while block.len() > PAYLOAD_BYTES_MAX {
        let payload;
        (payload, block) = block.split_at(PAYLOAD_BYTES_MAX);
        write(kind, flags, first.stream, payload, output);
        (kind, flags) = (CONTINUATION, 0);
    }
    write(kind, flags | END_HEADERS, first.stream, block, output);
}

fn write(kind: u8, flags: u8, stream: u32, payload: &[u8], output: &mut BytesMut) {
    output.extend_from_slice(&Header { length: payload.len(), kind, flags, stream }.encode());
    output.extend_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::listener::frame::{PING, frame};

    /// Returns the output for `bytes`, which arrive `step` at a time.
    fn processed(bytes: &[u8], step: usize) -> Vec<u8> {
        let (mut frames, mut input, mut all) = (Frames::default(), BytesMut::new(), Vec::new());
        for part in bytes.chunks(step) {
            input.extend_from_slice(part);
            loop {
                let mut output = BytesMut::new();
                frames.process(&mut input, &mut output);
                if output.is_empty() {
                    break;
                }
                all.extend_from_slice(&output);
            }
        }
        all
    }

    #[test]
    fn ordinary_frames_pass_unchanged_wherever_they_are_cut() {
        let bytes = [
            frame(HEADERS, END_HEADERS | PADDED | PRIORITY, 1, b"\x02\0\0\0\0\x10\x83\x41\x03a:1\0\0"),
            frame(DATA, 0, 1, b"small"),
            frame(PING, 0, 0, &[0; 8]),
            frame(DATA, 0, 1, &[7; 300]),
            frame(DATA, END_STREAM, 1, b""),
        ]
        .concat();
        for step in 1..=bytes.len() {
            assert_eq!(processed(&bytes, step), bytes, "{step}");
        }
    }

    #[test]
    fn small_frames_are_joined_in_the_order_of_their_stream() {
        let data = |stream, payload: &[u8]| frame(DATA, 0, stream, payload);
        let last = frame(DATA, END_STREAM, 1, b"c");
        let bytes = [data(1, b"a"), data(3, b"x"), data(5, b""), data(1, b"b"), data(3, b"y"), last.clone()].concat();
        assert_eq!(processed(&bytes, 1000), [data(1, b"ab"), data(3, b"xy"), last].concat());
    }

    #[test]
    fn an_endless_header_block_is_refused() {
        let empty = frame(CONTINUATION, 0, 1, b"");
        let bytes = [frame(HEADERS, 0, 1, b"\x83"), empty.repeat(BLOCK_BYTES_MAX / HEADER_BYTES + 9)].concat();
        assert_eq!(processed(&bytes, 4096), empty);
    }

    proptest! {
        #[test]
        fn any_frames_become_well_formed_frames(
            frames in prop::collection::vec((0..10_u8, any::<u8>(), 0..4_u32, prop::collection::vec(any::<u8>(), 0..40)), 0..20),
            step in 1..100_usize,
        ) {
            let frames = frames.iter().flat_map(|(kind, flags, stream, payload)| frame(*kind, *flags, *stream, payload));
            let output = processed(&frames.collect::<Vec<u8>>(), step);
            let mut rest = &output[..];
            while let Some(head) = rest.first_chunk() {
                rest = &rest[HEADER_BYTES + Header::decode(*head).length..];
            }
            prop_assert!(rest.is_empty());
        }
    }
}
