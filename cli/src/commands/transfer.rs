//! `export` and `import`, which copy keys through a text file.
//!
//! The file has one JSON object per line: a header, one line for each key, and the number of keys. It has no checksums,
//! so that users can edit it. It is pure ASCII, so that no editor or shell changes its meaning by re-encoding it.

pub(super) mod export;
pub(super) mod import;
mod input;
mod leases;
mod preamble;
mod read;
mod report;
mod spool;
mod write;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb::PutRequest;

/// The field `format` of the header.
const FORMAT: &str = "quoratectl export 1";

/// A key in a file.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
    /// The ID of the key's lease, or 0.
    #[prost(int64, tag = "3")]
    lease: i64,
    /// The TTL that the lease was granted with, or 0 if that is unknown.
    #[prost(int64, tag = "4")]
    ttl: i64,
}

impl Entry {
    /// Returns the size of the smallest request that writes the key.
    fn put_bytes(&self) -> usize {
        PutRequest { key: self.key.clone(), value: self.value.clone(), lease: self.lease, ..Default::default() }
            .encoded_len()
    }
}

/// Returns `1 key` or `2 keys`.
fn keys(count: u64) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}
