//! `export`, `import` and `mv`, which copy keys between the cluster and files, or from one prefix to another.
//!
//! An export has one JSON object per line: a header, one line for each key, and the number of keys. It has no checksums,
//! so that users can edit it. It is pure ASCII, so that no editor or shell changes its meaning by re-encoding it.
//!
//! `import` and `mv` work in three stages, and write only in the last one:
//!
//! 1. A reader checks the whole source, and collects its keys in `contents`.
//! 2. `plan` compares them with the cluster.
//! 3. `apply` writes the differences, in one transaction if they fit.

mod apply;
mod contents;
mod digest;
mod directory;
mod document;
mod entries;
pub(super) mod export;
mod fence;
pub(super) mod import;
mod input;
mod leases;
pub(super) mod mv;
mod output_dir;
mod plan;
mod preamble;
mod read;
mod report;
mod source;
mod spool;
mod step;
mod write;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb::PutRequest;

use crate::escape;

/// The field `format` of the header.
const FORMAT: &str = "quoratectl export 1";
/// The most levels of a directory or a document.
const DEPTH_MAX: usize = 32;

/// A key of a source.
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
    /// The key's `mod_revision` if the source is a cluster or a snapshot, and otherwise 0.
    #[prost(int64, tag = "5")]
    revision: i64,
    /// The old name of a key that is being moved. It is empty for a copy.
    #[prost(bytes = "bytes", tag = "6")]
    origin: Bytes,
}

impl Entry {
    /// Returns an entry without a lease.
    fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: value.into(), ..Default::default() }
    }

    fn is_moved(&self) -> bool {
        !self.origin.is_empty()
    }

    /// Returns the size of the smallest request that writes the key.
    fn put_bytes(&self) -> usize {
        PutRequest { key: self.key.clone(), value: self.value.clone(), lease: self.lease, ..Default::default() }
            .encoded_len()
    }
}

/// Returns `1 key` or `2 keys`.
fn keys(count: u64) -> String {
    counted(count, "key")
}

/// Returns `count` with the singular or the plural of `noun`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn quote(key: impl AsRef<[u8]>) -> String {
    format!("\"{}\"", escape::name(key))
}

/// Counts keys or files, and keeps the first few names for a message.
#[derive(Default)]
struct Sample {
    count: u64,
    names: Vec<String>,
}

impl Sample {
    const NAMES_MAX: usize = 5;

    fn add(&mut self, name: &[u8]) {
        self.count += 1;
        if self.names.len() < Self::NAMES_MAX {
            self.names.push(escape::name(name));
        }
    }

    /// Returns a text such as `2 files (a, b)`.
    fn describe(&self, noun: &str) -> String {
        let more = if self.count > self.names.len() as u64 { ", ..." } else { "" };
        format!("{} ({}{more})", counted(self.count, noun), self.names.join(", "))
    }
}
