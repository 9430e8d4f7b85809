//! Decides at which URLs a member dials its peers, and whose streams it accepts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::request::Member;
use quorate_core::store::Members;
use quorate_core::{LogIndex, NodeId};

use super::link::Contact;
use super::place::{Flags, Marks, Place, Progress, overlap, parking_url, union};
use super::seat::{Claim, Objection, ProcessId, Seat};
use super::{Identity, PLACE_PROTOCOL};

/// The peers that a process has heard of.
#[derive(Debug)]
pub struct Roster {
    own: Identity,
    /// This member's peer URLs in its flags.
    urls: Vec<String>,
    /// `None` if this process neither checks the places of its peers nor reports its own.
    place: Option<Place>,
    /// Members that were removed. IDs are never used again.
    removed: BTreeSet<NodeId>,
    /// Each member's peer URLs in the latest membership that this member knows.
    recorded: BTreeMap<NodeId, Vec<String>>,
    /// The peer URLs that each member announced in its latest hello, or else those at the end of the log at the start.
    announced: BTreeMap<NodeId, Vec<String>>,
    seats: BTreeMap<NodeId, Seat>,
}

/// The state of this member when a peer's hello arrives.
#[derive(Clone, Copy, Debug)]
pub struct Circumstances {
    /// Its commit index.
    pub commit: LogIndex,
    /// Its link with that peer.
    pub contact: Contact,
}

impl Roster {
    /// Returns the empty roster of a member that follows etcd, or that has no data directory. It trusts the member ID in a hello.
    #[must_use]
    pub fn new(own: Identity, urls: Vec<String>) -> Self {
        Self {
            own,
            urls,
            place: None,
            removed: BTreeSet::new(),
            recorded: BTreeMap::new(),
            announced: BTreeMap::new(),
            seats: BTreeMap::new(),
        }
    }

    /// Returns the roster of a process with the random number `process_id`. `logged` has the records at the end of its log.
    #[must_use]
    pub fn placed(own: Identity, process_id: u64, flags: Flags, marks: Marks, logged: &Members) -> Self {
        let mut roster = Self::new(own, flags.advertised.clone());
        roster.place = Some(Place::new(own.member, process_id, flags, marks, logged));
        roster.recorded = urls_by_id(logged.iter());
        // The applied state may be older, and may not advance until the peers are found at these URLs.
        roster.announced = roster.recorded.clone();
        roster
    }

    /// Returns the identity that this member presents.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.own
    }

    /// Returns the members in the latest membership.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.recorded.keys().copied()
    }

    /// Replaces the membership, unless the applied state has none yet.
    pub fn record<'a>(&mut self, members: impl Iterator<Item = &'a Member>) {
        let recorded = urls_by_id(members);
        if recorded.is_empty() {
            return;
        }
        if let (Some(place), Some(urls)) = (&mut self.place, recorded.get(&self.own.member)) {
            place.recorded(urls);
        }
        self.recorded = recorded;
        self.accept_copy_without_originals();
    }

    /// Records the peer URLs that `id` has announced.
    pub fn announce(&mut self, id: NodeId, urls: Vec<String>) {
        self.announced.insert(id, urls);
    }

    /// Builds the first message of a stream with `to`. `dialled` is the URL if this member has dialled.
    ///
    /// A peer that checks no places would take any process for the member. Unless it has connected to this process, the hello of
    /// a copy or of a member at other URLs therefore asks for a protocol that such a peer refuses.
    #[must_use]
    pub fn hello(&self, to: NodeId, dialled: Option<&str>, commit: LogIndex) -> pb::Hello {
        let mut hello = self.own.hello(to, &self.own_urls());
        let Some(place) = &self.place else { return hello };
        let needs_check = place.marks.is_copy || place.has_moved || place.standing != pb::Standing::Home;
        if needs_check && !self.seats.get(&to).is_some_and(|seat| seat.has_unnumbered_caller) {
            hello.protocol_min = PLACE_PROTOCOL;
        }
        hello.place = Some(pb::Place {
            process_id: place.process_id,
            standing: place.standing.into(),
            is_copy: place.marks.is_copy,
            flagged_urls: place.urls(),
            recorded_urls: self.recorded_urls(self.own.member).to_vec(),
            commit_index: commit.0,
            receiver_urls: place.listed(to).to_vec(),
            is_dialled_url_recorded: self.recorded_urls(to).iter().any(|url| Some(url.as_str()) == dialled),
        });
        hello
    }

    /// Decides on a stream that the sender of `hello` has dialled. The caller must refuse a [removed](Roster::is_removed) member
    /// first, and afterwards close the streams of a previous [holder](Roster::holder).
    ///
    /// Unknown members of the same cluster are accepted, because one of them may be the leader. The peer is also
    /// dialled at the URLs that it announces, because it may have moved since the flags were written or since the
    /// last entry that this member applied. If replies did not reach a leader that has moved, this member could never
    /// apply another entry.
    ///
    /// # Errors
    /// The process does not count as its member. Give it this member's [`Roster::process`] with the refusal.
    pub fn admit(&mut self, hello: &pb::Hello, circumstances: Circumstances) -> Result<(), Objection> {
        let from = NodeId(hello.member_id);
        self.seat(hello, circumstances)?;
        let confirms_copy = hello.place.as_ref().is_none_or(|caller| caller.is_dialled_url_recorded && !caller.is_copy);
        if let Some(place) = self.place.as_mut().filter(|_| confirms_copy) {
            place.marks.is_copy = false;
        }
        self.seats.entry(from).or_default().has_unnumbered_caller |= hello.place.is_none();
        self.announce(from, hello.peer_urls.clone());
        Ok(())
    }

    /// Decides on a stream that this member has dialled at `url`, and that the peer has accepted with `hello`.
    ///
    /// # Errors
    /// The process does not count as its member.
    pub fn answered(&mut self, url: &str, hello: &pb::Hello, circumstances: Circumstances) -> Result<(), Objection> {
        self.found(NodeId(hello.member_id), url, ProcessId::of(hello));
        self.seat(hello, circumstances)
    }

    /// Records that `process` has answered as `id` at `url`, even if it has refused the stream. Two members that do not run where
    /// their flags say would otherwise wait for each other.
    pub fn found(&mut self, id: NodeId, url: &str, process: ProcessId) {
        let expected = self.expected_urls(id);
        if self.place.is_some() && (expected.is_empty() || expected.iter().any(|it| it == url)) {
            self.seats.entry(id).or_default().found(process);
        }
    }

    /// Records that `by` has refused this process as a [duplicate](Objection::Duplicate). It is a copy from now on, because `by`
    /// forgets it at its next start.
    pub fn unmasked(&mut self, by: NodeId) {
        self.seats.entry(by).or_default().flagged_urls.clear();
        self.place.iter_mut().for_each(|place| place.marks.is_copy = true);
    }

    /// Records that an attempt has not reached `id` at `url`.
    pub fn not_found(&mut self, id: NodeId, url: &str) {
        self.seats.entry(id).or_default().not_found_at(url);
    }

    /// Returns the only process whose frames count as those of `id`, or `None` if none has been chosen.
    #[must_use]
    pub fn holder(&self, id: NodeId) -> Option<ProcessId> {
        self.seats.get(&id)?.holder()
    }

    /// Returns this process, as its peers know it.
    #[must_use]
    pub fn process(&self) -> ProcessId {
        ProcessId(self.place.as_ref().map(|place| place.process_id))
    }

    /// Returns how this member's flags relate to its record.
    #[must_use]
    pub fn standing(&self) -> pb::Standing {
        self.place.as_ref().map_or(pb::Standing::Home, |place| place.standing)
    }

    /// Returns what the driver must store and publish. It can change with each membership and each hello.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        let place = self.place.as_ref()?;
        let mut progress = Progress { marks: place.marks.clone(), ..Progress::default() };
        let Some(wanted) = place.unpublished_urls() else { return Some(progress) };
        let mut others = self.recorded.iter().filter(|(id, _)| **id != self.own.member);
        progress.blocked_by = others.find(|(_, urls)| overlap(urls, wanted)).map(|(id, _)| *id);
        let is_in_the_way =
            self.seats.values().any(|seat| overlap(&seat.flagged_urls, self.recorded_urls(self.own.member)));
        progress.destination = match progress.blocked_by {
            None => Some(wanted.to_vec()),
            Some(_) => is_in_the_way.then(|| vec![parking_url(self.own.member)]),
        };
        Some(progress)
    }

    /// Records that `id` was removed from the cluster. Returns `false` if that was known.
    pub fn remove(&mut self, id: NodeId) -> bool {
        self.announced.remove(&id);
        self.removed.insert(id)
    }

    /// Returns whether `id` was removed from the cluster. Its streams are refused, and it learns of its removal from that.
    #[must_use]
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns whether this member opens streams to `id` if it knows a URL.
    #[must_use]
    pub fn may_dial(&self, id: NodeId) -> bool {
        id != self.own.member && !self.is_removed(id)
    }

    /// Returns the URLs at which to dial `id`: those in the membership, and then those that it has announced. A member that has
    /// moved adds those in its flags, because the peer may have moved too.
    #[must_use]
    pub fn urls_of(&self, id: NodeId) -> Vec<String> {
        let listed = self.place.as_ref().filter(|place| place.has_moved).map_or(&[][..], |place| place.listed(id));
        union([self.recorded_urls(id), listed, self.announced.get(&id).map_or(&[][..], Vec::as_slice)])
    }

    /// Returns the URLs that this member announces: those in the membership, and then those in its flags, which may be
    /// newer.
    #[must_use]
    pub fn own_urls(&self) -> Vec<String> {
        let flagged = self.place.as_ref().map(Place::urls);
        union([self.recorded_urls(self.own.member), flagged.as_ref().unwrap_or(&self.urls)])
    }

    fn recorded_urls(&self, id: NodeId) -> &[String] {
        self.recorded.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns the URLs at which the real `id` answers. For a copy that has moved, the records lead to the originals, so it
    /// follows its flags.
    fn expected_urls(&self, id: NodeId) -> &[String] {
        match &self.place {
            Some(place) if place.marks.is_copy && place.has_new_flags && !place.listed(id).is_empty() => {
                place.listed(id)
            }
            _ => self.recorded_urls(id),
        }
    }

    /// Lets the sender of `hello` count as its member, if it may.
    fn seat(&mut self, hello: &pb::Hello, circumstances: Circumstances) -> Result<(), Objection> {
        let Some(own) = &self.place else {
            return if hello.protocol_min < PLACE_PROTOCOL { Ok(()) } else { Err(Objection::Uncheckable) };
        };
        let member = NodeId(hello.member_id);
        let check = hello.place.as_ref().map_or(Ok(()), |place| {
            let claim = Claim {
                member,
                place,
                recorded: self.recorded_urls(member),
                listed: own.listed(member),
                own_urls: &self.own_urls(),
                commit: circumstances.commit,
            };
            claim.check()
        });
        let expected = self.expected_urls(member).to_vec();
        let seat = self.seats.entry(member).or_default();
        seat.apply(ProcessId::of(hello), &expected, circumstances.contact, check)?;
        seat.flagged_urls.clone_from(hello.place.as_ref().map_or(&hello.peer_urls, |place| &place.flagged_urls));
        self.accept_copy_without_originals();
        Ok(())
    }

    /// Ends the mark of a copy once every record leads to a process that works with it, so that no original is left to meet.
    fn accept_copy_without_originals(&mut self) {
        let Some(place) = self.place.as_mut().filter(|place| place.marks.is_copy) else { return };
        let is_met = |id: &NodeId| {
            let urls = self.recorded.get(id).map_or(&[][..], Vec::as_slice);
            *id == self.own.member || self.seats.get(id).is_some_and(|seat| overlap(&seat.flagged_urls, urls))
        };
        // A state that lags behind the log may not list all members yet.
        if !self.recorded.is_empty() && self.recorded.keys().chain(self.announced.keys()).all(is_met) {
            place.marks.is_copy = false;
        }
    }
}

fn urls_by_id<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeMap<NodeId, Vec<String>> {
    members.map(|member| (member.id, member.peer_urls.clone())).collect()
}

#[cfg(test)]
mod tests;
