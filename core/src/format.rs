//! Binary formats. [`codec`] encodes the values that members store and exchange, and [`wal`] defines the files of the
//! write-ahead log.

pub mod codec;
pub mod crc32c;
pub mod wal;
