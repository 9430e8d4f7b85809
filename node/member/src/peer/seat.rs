//! Decides which process counts as one of the other members.
//!
//! A copy of a member has its ID and its incarnation, so consensus cannot tell the two apart. Each member therefore takes frames
//! from only one process per peer, the *holder* of that peer's seat:
//!
//! - The process that answers at the peer's recorded URLs always gets the seat.
//! - Any other process gets it only if all those URLs have failed, no stream to the holder is open, and `Claim::check` passes.
//! - A process that was seen beside a live holder never gets it that way, and is told that it is a copy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::{LogIndex, NodeId};

use super::link::Contact;
use super::place::{are_same, overlap, parking_url};

/// The holder has outlived another process's first hello once its bytes have arrived in this many later ticks. The last bytes of
/// a process that has exited take fewer.
const OUTLIVING_TICKS: u64 = 7;

/// Tells the processes of one member apart. A process of release 0.5.0, or one that has started by following etcd, has no number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub Option<u64>);

impl ProcessId {
    /// Returns the sender of `hello`.
    #[must_use]
    pub fn of(hello: &pb::Hello) -> Self {
        Self(hello.place.as_ref().map(|place| place.process_id))
    }
}

/// Why a process does not count as its member. The texts have no URLs, so a page without a login may show them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// The check has not finished.
    #[error("the peer has not reached it at the peer URLs in the member list. Check those URLs, and the peer's log")]
    Unchecked,
    /// The peer checks no places.
    #[error(
        "it must be dialled at the peer URLs in the member list, until the peer has restarted after its migration from etcd. \
         Run `quoratectl member update`, or restart the peer"
    )]
    Uncheckable,
    /// Another process has the seat, but may have exited.
    #[error("the peer is still connected to another process of that member")]
    Taken,
    /// Another process has had the seat while this one ran.
    #[error("another process runs as that member. Stop the copy, or start it alone with --force-new-cluster")]
    Duplicate,
    /// Its files are a copy.
    #[error(
        "its data directory is a copy, and it does not answer at the peer URLs in the member list. If it replaces the \
         original, run `quoratectl member update`, or give its URL to the other members in --initial-cluster"
    )]
    Copy,
    /// It moves, but perhaps into a cluster of copies.
    #[error(
        "it has new peer URLs, but its --initial-cluster has another URL for the peer. List all members there, with their \
         current URLs"
    )]
    Unlisted,
    /// It neither runs at its recorded URLs, nor moves away from them.
    #[error(
        "it does not answer at the peer URLs in the member list. Start it at those URLs, or run `quoratectl member \
         update`. If it has moved, give it its new URL in --initial-advertise-peer-urls and --initial-cluster"
    )]
    Elsewhere,
}

/// What a member knows about the processes of one peer.
#[derive(Debug, Default)]
pub(super) struct Seat {
    holder: Option<ProcessId>,
    /// The processes that have run beside a holder, or have held the seat before it.
    duplicates: BTreeSet<u64>,
    /// The processes that have found the seat taken, each with the [`Contact::live_ticks`] at its first hello.
    waiting: BTreeMap<u64, u64>,
    /// The URLs at which the latest attempt has not reached this peer.
    silent_urls: BTreeSet<String>,
    /// The URLs in the flags of the latest process whose hello was accepted.
    pub(super) flagged_urls: Vec<String>,
    /// Whether a process that has no number has connected to this one.
    pub(super) has_unnumbered_caller: bool,
}

impl Seat {
    pub(super) fn holder(&self) -> Option<ProcessId> {
        self.holder
    }

    /// Gives the seat to the process that has answered at a recorded URL.
    pub(super) fn found(&mut self, process: ProcessId) {
        self.silent_urls.clear();
        let previous = self.holder.replace(process).filter(|holder| *holder != process);
        self.duplicates.extend(previous.and_then(|holder| holder.0));
    }

    pub(super) fn not_found_at(&mut self, url: &str) {
        self.silent_urls.insert(url.to_owned());
    }

    /// Gives the seat to `process` if it is free and `check` passes. `expected` has the URLs at which the peer should answer.
    pub(super) fn apply(
        &mut self,
        process: ProcessId,
        expected: &[String],
        contact: Contact,
        check: Result<(), Objection>,
    ) -> Result<(), Objection> {
        if self.holder == Some(process) {
            return Ok(());
        }
        let is_free = !contact.is_open && expected.iter().all(|url| self.silent_urls.contains(url));
        if let Some(id) = process.0 {
            if self.waiting.get(&id).is_some_and(|ticks| contact.live_ticks >= ticks + OUTLIVING_TICKS) {
                self.duplicates.insert(id);
            }
            if self.duplicates.contains(&id) {
                return Err(Objection::Duplicate);
            }
            if !is_free {
                self.waiting.entry(id).or_insert(contact.live_ticks);
            }
        }
        if !is_free {
            return Err(if self.holder.is_some() { Objection::Taken } else { Objection::Unchecked });
        }
        check?;
        self.holder = Some(process);
        Ok(())
    }
}

/// A process that asks for a free seat, and what the asked member knows.
pub(super) struct Claim<'a> {
    pub(super) member: NodeId,
    pub(super) place: &'a pb::Place,
    /// The URLs of `member` in the asked member's records.
    pub(super) recorded: &'a [String],
    /// The URLs of `member` in the asked member's `--initial-cluster`.
    pub(super) listed: &'a [String],
    /// The URLs of the asked member.
    pub(super) own_urls: &'a [String],
    /// The commit index of the asked member.
    pub(super) commit: LogIndex,
}

impl Claim<'_> {
    /// Checks that the process is the member itself, as far as anything can show that.
    pub(super) fn check(&self) -> Result<(), Objection> {
        let Self { place, recorded, .. } = *self;
        let has_recorded_url = overlap(&place.flagged_urls, recorded);
        // The operator has named the process to this member too.
        let is_listed = !has_recorded_url && overlap(&place.flagged_urls, self.listed);
        if place.is_copy && !is_listed {
            return Err(Objection::Copy);
        }
        if has_recorded_url || recorded.is_empty() {
            return Ok(());
        }
        // The flags of a rehearsal name another copy in place of this member.
        let names_another = !place.receiver_urls.is_empty() && !overlap(&place.receiver_urls, self.own_urls);
        let has_same_record = are_same(&place.recorded_urls, recorded);
        // This member has missed the move. An original that was left behind has an older record instead.
        let has_newer_record = !has_same_record && place.commit_index > self.commit.0;
        if has_newer_record && (!names_another || is_listed) {
            return Ok(());
        }
        match place.standing() {
            pb::Standing::Moving if names_another => Err(Objection::Unlisted),
            pb::Standing::Moving if has_same_record || is_listed || recorded == [parking_url(self.member)] => Ok(()),
            // `member update` has changed the record while the process was running.
            pb::Standing::Home if has_same_record => Ok(()),
            pb::Standing::Moving | pb::Standing::Home | pb::Standing::Stray => Err(Objection::Elsewhere),
        }
    }
}
