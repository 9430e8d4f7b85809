//! Each object is stored as one zstd frame, with its content size and a checksum.

use std::io;

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

/// The limit on an object's size, compressed or not. It leaves room for the largest value that a member accepts.
pub(crate) const OBJECT_BYTES_MAX: usize = 1 << 30;
const LEVEL: i32 = 1;

pub(crate) fn compress(object: &[u8]) -> io::Result<Bytes> {
    let mut compressor = Compressor::new(LEVEL)?;
    compressor.include_checksum(true)?;
    let frame = compressor.compress(object)?;
    if object.len().max(frame.len()) > OBJECT_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(frame.into())
}

/// Returns `None` if the frame is damaged.
pub(crate) fn decompress(frame: &[u8]) -> Option<Bytes> {
    let bytes = zstd::zstd_safe::get_frame_content_size(frame).ok()??;
    let mut object = Vec::new();
    object.try_reserve_exact(usize::try_from(bytes).ok().filter(|bytes| *bytes <= OBJECT_BYTES_MAX)?).ok()?;
    Decompressor::new().ok()?.decompress_to_buffer(frame, &mut object).ok()?;
    Some(object.into())
}
