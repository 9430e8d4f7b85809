//! Reads and writes bbolt files, the format of etcd's backend and snapshots. The writer works in bulk, and the reader
//! treats its input as untrusted.
//!
//! A file consists of pages of equal size, usually 4096 bytes. All numbers are little endian. This is version 2 of the
//! format.
//!
//! | what | bytes |
//! |---|---|
//! | page | id 8, flags 2, count 2, overflow 4 (pages that follow and belong to it), then by its kind: |
//! | meta (pages 0 and 1) | magic 4, version 4, page size 4, flags 4, root page 8, sequence 8, freelist page 8, pages 8, transaction 8, FNV-1a of those 8 |
//! | freelist | `count` page ids of 8 |
//! | branch | `count` times: position 4, key bytes 4, child page 8; then the keys |
//! | leaf | `count` times: flags 4 (1: a bucket), position 4, key bytes 4, value bytes 4; then keys and values |
//!
//! A position is relative to its own element. The valid meta page with the highest transaction number is current. The
//! leaves of the root list the buckets. A bucket's value is its root page and a sequence number. If the root page is 0,
//! an inline leaf page follows the sequence number.

mod copy;
mod reader;
mod writer;

pub use copy::{Edit, copy};
pub use reader::{Bucket, Cursor, Reader, Source};
pub(crate) use writer::Bound;
pub use writer::{Plan, Writer};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
/// The size of an element in a branch or leaf page.
const ELEMENT_BYTES: usize = 16;
/// The size of a meta page after the page header, including its checksum.
const META_BYTES: usize = 64;
/// The size of a bucket's value, without an inline page.
const BUCKET_BYTES: usize = 16;
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
const IS_BUCKET: u32 = 0x01;

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// The file system failed.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// The file has no valid meta page.
    #[error("invalid database: {0}")]
    Foreign(String),
    /// The file is shorter than its meta page states.
    #[error("the file is truncated: {found} of at least {expected} bytes")]
    Truncated {
        /// Its length in bytes.
        found: u64,
        /// The total size of its pages in bytes.
        expected: u64,
    },
    /// A page contradicts itself or another.
    #[error("page {page} is damaged: {reason}")]
    Damaged {
        /// The page ID.
        page: u64,
        /// What is wrong.
        reason: String,
    },
}

fn damaged(page: u64, reason: impl Into<String>) -> BoltError {
    BoltError::Damaged { page, reason: reason.into() }
}

/// 64-bit FNV-1a, the checksum of meta pages.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests;
