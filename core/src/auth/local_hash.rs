//! Password hashes that may differ between members.
//!
//! etcd 3.4 replicates a password itself, and each member hashes it with its own salt. The different hashes stay in the
//! members' databases when etcd is upgraded. A takeover therefore marks each hash that it finds as local, and the state
//! hash leaves out the marked ones. Otherwise granting a role to such a user would look like a divergence.
//!
//! The mark is a bcrypt version that neither etcd nor Quorate writes. Passwords are verified in the same way with both.

use alloc::format;
use alloc::string::String;

const WRITTEN: &str = "$2a$";
const MARKED: &str = "$2x$";

/// Returns `hash` marked as local. A hash that etcd did not compute came from a client, and is returned unchanged.
#[must_use]
pub fn mark(hash: &str) -> String {
    replace_prefix(hash, WRITTEN, MARKED)
}

/// Returns `hash` as etcd wrote it.
#[must_use]
pub fn unmark(hash: &str) -> String {
    replace_prefix(hash, MARKED, WRITTEN)
}

pub(crate) fn is_marked(hash: &str) -> bool {
    hash.starts_with(MARKED)
}

fn replace_prefix(hash: &str, from: &str, to: &str) -> String {
    hash.strip_prefix(from).map_or_else(|| hash.into(), |rest| format!("{to}{rest}"))
}
