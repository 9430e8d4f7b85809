//! A client's model of the watch IDs on one stream. It predicts the reply to each create, because those replies come in
//! the order of the requests and name no request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_api::etcdserverpb as pb;

/// The reason for refusing a watch from a negative revision. (etcd)
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// The reason for refusing an ID that is in use. (etcd)
const DUPLICATE: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// A create that is not answered yet.
#[derive(Clone, Copy, Debug)]
struct Create {
    /// The client's own number for the watcher.
    watcher: usize,
    /// The ID that the client chose; 0 leaves the choice to the member.
    id: i64,
    has_negative_start: bool,
}

/// The outcome of a create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The watcher exists.
    Created,
    /// The request can never succeed on this stream.
    Invalid,
    /// The client is not allowed to watch these keys.
    Unauthorized,
}

/// The watch IDs of one stream, as of the last message that the client read.
#[derive(Clone, Debug, Default)]
pub(super) struct WatchIds {
    /// The IDs of the watchers that a compaction has canceled.
    pub(super) compacted: BTreeSet<i64>,
    creates: VecDeque<Create>,
    /// The watcher behind each ID in use.
    watchers: BTreeMap<i64, usize>,
    /// The member assigns the first free ID from this one on.
    next: i64,
}

impl WatchIds {
    /// Records that the client sends `request` for its watcher number `watcher`.
    pub(super) fn request(&mut self, watcher: usize, request: &pb::WatchCreateRequest) {
        let has_negative_start = request.start_revision < 0;
        self.creates.push_back(Create { watcher, id: request.watch_id, has_negative_start });
    }

    /// Checks the reply to the oldest unanswered create. Returns the number of its watcher, and the outcome.
    ///
    /// # Errors
    /// The reply does not fit that create.
    pub(super) fn answer(&mut self, reply: &pb::WatchResponse) -> Result<(usize, Outcome), String> {
        let create =
            self.creates.pop_front().ok_or_else(|| format!("a create reply without a pending create: {reply:?}"))?;
        let is_duplicate = create.id != 0 && self.watchers.contains_key(&create.id);
        let is_refusal = reply.watch_id == -1 && reply.canceled && reply.events.is_empty();
        let outcome = match (is_refusal, reply.cancel_reason.as_str()) {
            (true, COMPACTED) if create.has_negative_start => Some(Outcome::Invalid),
            _ if create.has_negative_start => None,
            (true, DUPLICATE) if is_duplicate => Some(Outcome::Invalid),
            (true, COMPACTED | DUPLICATE) => None,
            (true, _) => Some(Outcome::Unauthorized),
            (false, _) => (!is_duplicate && reply.watch_id == self.assign(create)).then_some(Outcome::Created),
        };
        let outcome = outcome.ok_or_else(|| format!("the reply to {create:?} is {reply:?}"))?;
        Ok((create.watcher, outcome))
    }

    fn assign(&mut self, create: Create) -> i64 {
        let mut id = create.id;
        if id == 0 {
            id = (self.next..).find(|id| !self.watchers.contains_key(id)).expect("a stream has few watchers");
            self.next = id + 1;
        }
        self.watchers.insert(id, create.watcher);
        id
    }

    /// Records that the member canceled this ID. It can be used again.
    pub(super) fn release(&mut self, id: i64) {
        self.watchers.remove(&id);
    }

    /// The number of the watcher with this ID.
    pub(super) fn watcher(&self, id: i64) -> Option<usize> {
        self.watchers.get(&id).copied()
    }

    /// The numbers of the watchers that may have this ID when the client's next request arrives.
    pub(super) fn possible_owners(&self, id: i64) -> impl Iterator<Item = usize> {
        let pending = self.creates.iter().filter(move |create| create.id == 0 || create.id == id);
        self.watcher(id).into_iter().chain(pending.map(|create| create.watcher))
    }

    /// The IDs in use, each with the number of its watcher.
    pub(super) fn in_use(&self) -> impl Iterator<Item = (i64, usize)> {
        self.watchers.iter().map(|(id, watcher)| (*id, *watcher))
    }

    /// Whether every create has been answered.
    pub(super) fn is_settled(&self) -> bool {
        self.creates.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(watch_id: i64) -> pb::WatchResponse {
        pb::WatchResponse { watch_id, created: true, ..Default::default() }
    }

    fn refused(reason: &str) -> pb::WatchResponse {
        pb::WatchResponse { canceled: true, cancel_reason: reason.to_owned(), ..created(-1) }
    }

    fn requested(ids: &[i64]) -> WatchIds {
        let mut model = WatchIds::default();
        for (watcher, &watch_id) in ids.iter().enumerate() {
            model.request(watcher, &pb::WatchCreateRequest { watch_id, ..Default::default() });
        }
        model
    }

    #[test]
    fn an_assigned_id_avoids_chosen_ones_and_a_duplicate_is_refused() {
        let mut model = requested(&[1, 0, 0, 1]);
        assert_eq!(model.answer(&created(1)), Ok((0, Outcome::Created)));
        assert_eq!(model.answer(&created(0)), Ok((1, Outcome::Created)));
        assert!(model.clone().answer(&created(1)).is_err());
        assert_eq!(model.answer(&created(2)), Ok((2, Outcome::Created)));
        assert!(model.clone().answer(&created(1)).is_err());
        assert_eq!(model.answer(&refused(DUPLICATE)), Ok((3, Outcome::Invalid)));
    }

    #[test]
    fn a_refusal_that_overtakes_an_earlier_reply_is_found() {
        let mut model = requested(&[5, 6]);
        assert_eq!(model.answer(&refused("permission denied")), Ok((0, Outcome::Unauthorized)));
        assert!(model.answer(&created(5)).is_err());
    }
}
