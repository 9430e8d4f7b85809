//! Decides whether this process runs at the peer URLs in its member record, is moving to others, or is a copy.
//!
//! A member is *moving* if `--initial-cluster` confirms other peer URLs than its record has. It then also dials the URLs in that
//! flag. It changes its record only if the flags have changed since it last settled, because they may otherwise be left over
//! from before a `member update`.
//!
//! A *copy* is a directory whose files were copied, or a process that a peer has seen beside its running original. It remains one
//! until a member that is no copy has dialled it at its recorded URL, or until all other members work with it.

use std::collections::BTreeMap;

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::NodeId;
use quorate_core::store::Members;

/// The peer URLs in the flags of a process.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The value of `--initial-advertise-peer-urls`.
    pub advertised: Vec<String>,
    /// This member's entry in `--initial-cluster`, if that agrees with `advertised`. Without it, the member never moves.
    pub confirmed: Option<Vec<String>>,
    /// The entries of the other members in `--initial-cluster`.
    pub listed: BTreeMap<NodeId, Vec<String>>,
}

/// What a data directory remembers about its place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// The peer URLs in the flags with which the member has last settled, if they are known.
    pub urls: Option<Vec<String>>,
    /// Whether the files are a copy that the cluster has not accepted yet.
    pub is_copy: bool,
}

/// What the driver must store and publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The marks to store in the data directory.
    pub marks: Marks,
    /// The argument of [`Replica::move_to`](quorate_core::replica::Replica::move_to).
    pub destination: Option<Vec<String>>,
    /// The member whose record still has one of this member's new URLs.
    pub blocked_by: Option<NodeId>,
}

/// Returns the peer URL with which `member` makes room for another while it waits for its own new URLs. Two members could not
/// swap their addresses otherwise, because no two records may share a URL.
pub(super) fn parking_url(member: NodeId) -> String {
    format!("unix://moving-{:x}:0", member.0)
}

/// New peer URLs that the member record does not show yet.
#[derive(Debug)]
struct Move {
    to: Vec<String>,
    /// False while the applied state may still replay an earlier record that equals `to`.
    may_end: bool,
}

/// The place of this process.
#[derive(Debug)]
pub(super) struct Place {
    member: NodeId,
    pub(super) process_id: u64,
    flags: Flags,
    pub(super) marks: Marks,
    unpublished: Option<Move>,
    pub(super) standing: pb::Standing,
    /// Whether this process was moving when it started.
    pub(super) has_moved: bool,
    /// Whether the flags had changed when this process started.
    pub(super) has_new_flags: bool,
}

impl Place {
    /// Returns the place of a process of `member`. `logged` has the records at the end of its log.
    pub(super) fn new(member: NodeId, process_id: u64, flags: Flags, mut marks: Marks, logged: &Members) -> Self {
        let wanted = flags.confirmed.as_ref().unwrap_or(&flags.advertised).clone();
        let recorded = logged.get(member).map(|record| &record.peer_urls);
        let is_recorded = recorded.is_none_or(|urls| are_same(urls, &wanted));
        let standing = match recorded {
            Some(_) if !is_recorded && flags.confirmed.is_some() => pb::Standing::Moving,
            Some(urls) if !is_recorded && !overlap(urls, &wanted) => pb::Standing::Stray,
            _ => pb::Standing::Home,
        };
        let has_changed = marks.urls.as_ref().is_some_and(|urls| !are_same(urls, &wanted));
        let has_new_flags = has_changed && flags.confirmed.is_some() && recorded.is_some();
        let mut unpublished = None;
        if has_new_flags {
            unpublished = Some(Move { to: wanted, may_end: is_recorded });
        } else if is_recorded || flags.confirmed.is_some() {
            marks.urls = Some(wanted);
        }
        let has_moved = standing == pb::Standing::Moving;
        Self { member, process_id, flags, marks, unpublished, standing, has_moved, has_new_flags }
    }

    /// Returns this member's URLs in its flags, in both spellings.
    pub(super) fn urls(&self) -> Vec<String> {
        union([&self.flags.advertised[..], self.flags.confirmed.as_deref().unwrap_or_default()])
    }

    /// Returns the URLs of `id` in `--initial-cluster`.
    pub(super) fn listed(&self, id: NodeId) -> &[String] {
        self.flags.listed.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns the URLs that this member wants in its record, until it has them.
    pub(super) fn unpublished_urls(&self) -> Option<&[String]> {
        self.unpublished.as_ref().map(|unpublished| &unpublished.to[..])
    }

    /// Handles this member's peer URLs in the applied state.
    pub(super) fn recorded(&mut self, urls: &[String]) {
        // The proposal of the parking URL may enter the log after the next one.
        if urls == [parking_url(self.member)]
            && let Some(to) = self.flags.confirmed.clone()
        {
            self.unpublished = Some(Move { to, may_end: true });
        }
        if let Some(unpublished) = &mut self.unpublished {
            unpublished.may_end |= !are_same(urls, &unpublished.to);
        }
        if let Some(published) = self.unpublished.take_if(|it| it.may_end && are_same(urls, &it.to)) {
            self.marks.urls = Some(published.to);
        }
        if self.unpublished.is_none() && overlap(urls, &self.urls()) {
            self.standing = pb::Standing::Home;
        }
    }
}

/// Returns whether the two lists have a URL in common.
pub(super) fn overlap(urls: &[String], others: &[String]) -> bool {
    urls.iter().any(|url| others.contains(url))
}

/// Returns whether the two lists have the same URLs, in any order.
pub(super) fn are_same(urls: &[String], others: &[String]) -> bool {
    urls.iter().all(|url| others.contains(url)) && others.iter().all(|url| urls.contains(url))
}

/// Returns the URLs of all lists in their order, without repetitions.
pub(super) fn union<'a>(lists: impl IntoIterator<Item = &'a [String]>) -> Vec<String> {
    let mut urls = Vec::new();
    for url in lists.into_iter().flatten() {
        if !urls.contains(url) {
            urls.push(url.clone());
        }
    }
    urls
}
