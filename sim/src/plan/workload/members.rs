//! An administrator: lists the members, adds members and learners, promotes learners, changes peer URLs and removes
//! members.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;

use super::caller::Caller;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::addresses::peer_url;
use crate::plan::draw::{below, one_of};

/// A request of an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Lists the members; linearizably, if `true`.
    List(bool),
    /// Adds a member that will run on this machine.
    Add {
        /// The machine.
        machine: usize,
        /// The member is a learner.
        learner: bool,
    },
    /// Makes a learner a voter.
    Promote(NodeId),
    /// Changes the port in a member's peer URL.
    Update {
        /// The member.
        id: NodeId,
        /// The new URL.
        url: String,
    },
    /// Removes a member.
    Remove(NodeId),
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    /// The request.
    pub task: Task,
    /// The answer must show this version of the membership, or a later one.
    pub floor: usize,
}

/// An administrator.
#[derive(Clone, Debug)]
pub(crate) struct Admin {
    rng: Rng,
    /// The member that it talks to, and its request in flight.
    pub caller: Caller<Pending>,
    /// The members in the last linearizable answer.
    pub known: Vec<pb::Member>,
    /// The member that it is removing. It repeats the request until the member is gone, since a request without an
    /// answer may still take effect.
    pub removing: Option<NodeId>,
    /// An earlier request to remove that member may still take effect, although none has succeeded.
    pub may_still_remove: bool,
    /// How many more times it tries to promote a learner after the faults have ended.
    last_attempts: u64,
}

impl Admin {
    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Begins with the member on machine `member`.
    #[must_use]
    pub(crate) fn new(mut rng: Rng, member: usize) -> Self {
        // Some learners are left for the drills.
        let last_attempts = if rng.chance(1, 6) { 0 } else { 8 };
        Self { rng, caller: Caller::new(member), known: vec![], removing: None, may_still_remove: false, last_attempts }
    }

    /// Draws the next request. `free`: machines without a member. `removable`: members that can be removed without
    /// risk. The learner `kept` is not promoted. If an exclusion alarm is on (`alarmed`), it often removes a member.
    pub(crate) fn next(&mut self, free: &[usize], removable: &[NodeId], kept: Option<NodeId>, alarmed: bool) -> Task {
        if let Some(id) = self.removing {
            return if self.rng.chance(1, 3) { Task::List(true) } else { Task::Remove(id) };
        }
        let members = self.known.len();
        let is_free = |member: &pb::Member| Some(NodeId(member.id)) != kept;
        let has_learner = self.known.iter().any(|member| member.is_learner && is_free(member));
        let draw = match members {
            0 => 0,
            _ if alarmed && self.rng.chance(1, 2) => 99,
            // Like an operator who replaces a member, it often adds one and then keeps trying to promote it.
            _ if has_learner && self.rng.chance(1, 2) => 50,
            _ if !has_learner && !free.is_empty() && self.rng.chance(1, 2) => 25,
            _ => self.rng.below(100),
        };
        match draw {
            0..25 => Task::List(self.rng.chance(2, 3)),
            25..50 => match self.pick(free) {
                Some(machine) => Task::Add { machine, learner: self.rng.chance(if kept.is_some() { 2 } else { 4 }, 5) },
                None => Task::List(true),
            },
            50..68 => {
                let learners: Vec<NodeId> = self.ids(|member| member.is_learner && is_free(member));
                let chosen = if self.rng.chance(7, 8) { self.pick(&learners) } else { None };
                let anyone = self.ids(is_free);
                Task::Promote(chosen.or_else(|| self.pick(&anyone)).expect("there are voters"))
            }
            68..78 => {
                let at = below(&mut self.rng, members);
                let member = &self.known[at];
                let machine =
                    member.peer_ur_ls.first().and_then(|url| crate::plan::addresses::machine_of_url(url)).unwrap_or(0);
                // Occasionally use the URL of another member.
                let machine = if self.rng.chance(1, 8) { below(&mut self.rng, members) } else { machine };
                let id = NodeId(self.known[at].id);
                Task::Update { id, url: peer_url(machine, 2380 + self.rng.below(3)) }
            }
            // A member that never existed.
            78 => Task::Remove(NodeId(0xDEAD)),
            _ => match self.pick(removable) {
                Some(id) => {
                    (self.removing, self.may_still_remove) = (Some(id), false);
                    Task::Remove(id)
                }
                None => Task::List(true),
            },
        }
    }

    /// Returns the learner that it still tries to promote after the faults have ended.
    pub(crate) fn last_learner(&self) -> Option<NodeId> {
        let learner = self.known.iter().find(|member| member.is_learner)?;
        (self.last_attempts > 0 && self.removing.is_none()).then_some(NodeId(learner.id))
    }

    /// Returns the next request after the faults have ended, if there is one.
    pub(crate) fn next_after_faults(&mut self) -> Option<Task> {
        let learner = self.last_learner()?;
        self.last_attempts -= 1;
        Some(Task::Promote(learner))
    }

    fn ids(&self, which: impl Fn(&pb::Member) -> bool) -> Vec<NodeId> {
        self.known.iter().filter(|member| which(member)).map(|member| NodeId(member.id)).collect()
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| one_of(&mut self.rng, from))
    }

    /// Chooses one of these machines; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: &[usize]) {
        self.caller.switch_member(&mut self.rng, members);
    }

    /// True with this probability.
    pub(crate) fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.rng.chance(numerator, denominator)
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        let longest = if self.rng.chance(1, 4) { 8 * SECOND } else { SECOND };
        500 * MILLI + self.rng.below(longest)
    }

    /// Draws the pause before the next request, with this mean.
    pub(crate) fn think_time(&mut self, mean: Nanos) -> Nanos {
        MILLI + self.rng.below(2 * mean)
    }

    /// Draws how long it takes to set up a machine for a new member.
    pub(crate) fn delay(&mut self) -> Nanos {
        let span = if self.rng.chance(1, 4) { 10 * SECOND } else { SECOND / 2 };
        self.rng.below(span)
    }
}

/// The method and the encoded form of a request.
#[must_use]
pub(crate) fn encode(task: &Task) -> (Rpc, Bytes) {
    let (rpc, bytes) = match task {
        Task::List(linearizable) => {
            (Rpc::MemberList, pb::MemberListRequest { linearizable: *linearizable }.encode_to_vec())
        }
        Task::Add { machine, learner } => {
            let peer_ur_ls = vec![peer_url(*machine, 2380)];
            (Rpc::MemberAdd, pb::MemberAddRequest { peer_ur_ls, is_learner: *learner }.encode_to_vec())
        }
        Task::Promote(id) => (Rpc::MemberPromote, pb::MemberPromoteRequest { id: id.0 }.encode_to_vec()),
        Task::Update { id, url } => {
            let request = pb::MemberUpdateRequest { id: id.0, peer_ur_ls: vec![url.clone()] };
            (Rpc::MemberUpdate, request.encode_to_vec())
        }
        Task::Remove(id) => (Rpc::MemberRemove, pb::MemberRemoveRequest { id: id.0 }.encode_to_vec()),
    };
    (rpc, bytes.into())
}
