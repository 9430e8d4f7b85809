//! Password hashes that may differ between members.
//!
//! etcd 3.4 replicates the password itself, and each member hashes it with its own salt. These different hashes remain
//! in the members' databases when etcd is upgraded. A conversion of etcd's data therefore marks each hash that it finds as
//! local, and the state hash omits marked hashes. Otherwise granting a role to such a user would look like a
//! divergence.
//!
//! The mark is a bcrypt version prefix that neither etcd nor Quorate generates. Marked and unmarked hashes are verified
//! in the same way.

use alloc::format;
use alloc::string::String;

const WRITTEN: &str = "$2a$";
const MARKED: &str = "$2x$";

/// Returns `hash` marked as local. A hash without etcd's `$2a$` prefix was supplied by a client, and is returned
/// unchanged.
#[must_use]
pub fn mark(hash: &str) -> String {
    replace_prefix(hash, WRITTEN, MARKED)
}

/// Returns `hash` without the mark, as etcd wrote it.
#[must_use]
pub fn unmark(hash: &str) -> String {
    replace_prefix(hash, MARKED, WRITTEN)
}

/// Returns whether `hash` is marked as local.
#[must_use]
pub fn is_marked(hash: &str) -> bool {
    hash.starts_with(MARKED)
}

fn replace_prefix(hash: &str, from: &str, to: &str) -> String {
    hash.strip_prefix(from).map_or_else(|| hash.into(), |rest| format!("{to}{rest}"))
}
