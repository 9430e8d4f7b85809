//! A client that takes turns through `Lock` and `Unlock`, or through `Campaign`, `Proclaim` and `Resign`.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use quorate_core::{LeaseId, Revision};
use quorate_member::rpc::Rpc;

use super::{Context, OpenCall, name};
use crate::devices::time::{MILLI, Nanos};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::call::{Answer, CallError};
use crate::plan::draw::one_of;
use crate::plan::wire::message;
use crate::plan::workload::contender::{LossEvidence, key_of};

/// The TTL of a lease in seconds, which is short so that some leases expire in the queue.
const TTL: i64 = 1;
const RENEWAL_INTERVAL: Nanos = 400 * MILLI;

/// The errors that mean that the client's key is gone.
const LOSSES: [&str; 3] = ["mutex: session is expired", "election: not leader", "election: no leader"];

/// The call that a contender makes next. A `place` is the create revision of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Grant,
    Acquire,
    /// Reads the key at the revision at which `Lock` returned.
    ReadKey {
        at: i64,
    },
    /// Asks for the leader after `Campaign` has returned.
    ReadLeader {
        place: i64,
    },
    Proclaim {
        place: i64,
    },
    Release {
        place: i64,
    },
    /// Checks that the release has deleted the key.
    ReadReleased {
        place: i64,
    },
    /// Proclaims after the release, which must fail.
    ProclaimLate {
        place: i64,
    },
    Revoke,
    Done,
}

/// The client uses a new lease for each turn, because a call that it has given up may still create or delete its key.
#[derive(Debug)]
pub(super) struct Contender {
    number: usize,
    is_election: bool,
    stage: Stage,
    lease: LeaseId,
    /// The time of the next keep-alive, unless the client lets its lease expire.
    renew_at: Option<Nanos>,
    call: Option<OpenCall>,
    /// The value of its next campaign.
    value: &'static str,
}

impl Contender {
    pub(super) fn new(number: usize, is_election: bool) -> Self {
        Self { number, is_election, stage: Stage::Grant, lease: LeaseId(0), renew_at: None, call: None, value: "runs" }
    }

    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    pub(super) fn step(&mut self, context: &mut Context<'_>) {
        if self.renew_at.is_some_and(|at| at <= context.now) {
            self.renew_at = Some(context.now + RENEWAL_INTERVAL);
            context.call(self.number, Rpc::LeaseKeepAlive, &pb::LeaseKeepAliveRequest { id: self.lease.0 });
        }
        let is_final = context.env.stage.is_final();
        let is_first =
            self.call.is_some() && self.stage == Stage::Acquire && context.oracles.locks.is_first(&key_of(self.lease));
        match self.call {
            Some(call) if context.now > call.deadline => {
                // After the faults, or as the first in the queue, the client keeps waiting, so that a lost wake-up shows.
                let waits = is_first || (is_final && self.stage == Stage::Acquire);
                if !waits || !context.oracles.members_to_ask(context.env).contains(&call.member) {
                    context.cancel(call);
                }
            }
            Some(_) => {}
            None if self.stage == Stage::Grant && is_final => self.stage = Stage::Done,
            None if self.stage == Stage::Grant && context.rng.chance(7, 8) => {}
            None => self.call = self.send(context),
        }
    }

    fn send(&mut self, context: &mut Context<'_>) -> Option<OpenCall> {
        let (client, lease, key) = (self.number, self.lease.0, key_of(self.lease).0);
        let leader = |rev| Some(LeaderKey { name: name(), key: key.clone(), rev, lease });
        let read = |revision| pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
        if matches!(self.stage, Stage::Release { .. } | Stage::Revoke) {
            context.oracles.locks.observe_release(client);
        }
        Some(match self.stage {
            Stage::Grant => context.call(client, Rpc::LeaseGrant, &pb::LeaseGrantRequest { ttl: TTL, id: 0 }),
            Stage::Acquire if self.is_election => {
                context.call(client, Rpc::Campaign, &CampaignRequest { name: name(), lease, value: self.value.into() })
            }
            Stage::Acquire => context.call(client, Rpc::Lock, &LockRequest { name: name(), lease }),
            Stage::ReadKey { at } => context.call(client, Rpc::Range, &read(at)),
            Stage::ReadLeader { .. } => context.call(client, Rpc::Leader, &LeaderRequest { name: name() }),
            Stage::Proclaim { place } | Stage::ProclaimLate { place } => {
                context.call(client, Rpc::Proclaim, &ProclaimRequest { leader: leader(place), value: "leads".into() })
            }
            Stage::Release { place } if self.is_election => {
                context.call(client, Rpc::Resign, &ResignRequest { leader: leader(place) })
            }
            Stage::Release { .. } => context.call(client, Rpc::Unlock, &UnlockRequest { key }),
            Stage::ReadReleased { .. } => context.call(client, Rpc::Range, &read(0)),
            Stage::Revoke => {
                self.renew_at = None;
                context.call(client, Rpc::LeaseRevoke, &pb::LeaseRevokeRequest { id: lease })
            }
            Stage::Done => return None,
        })
    }

    /// Handles the answer to call `id`, if that is the contender's call.
    pub(super) fn receive(&mut self, context: &mut Context<'_>, id: u64, answer: &Answer) -> Verdict {
        if self.call.take_if(|call| call.id == id).is_none() {
            return Ok(());
        }
        self.stage = match (self.stage, answer) {
            // The reply is lost, so the client repeats its call and finds its own key.
            (Stage::Acquire, Ok(_)) if context.rng.chance(1, 4) => {
                self.value = one_of(context.rng, &["runs", "runs again"]);
                Stage::Acquire
            }
            (_, Ok(reply)) => self.succeeded(context, reply.clone())?,
            (Stage::Grant | Stage::Revoke, Err(_)) => Stage::Grant,
            (Stage::ProclaimLate { .. }, Err(_)) => Stage::Revoke,
            // A member that has died leaves the key alone, so the client keeps its place.
            (Stage::Acquire, Err(CallError::Refused | CallError::Broken)) => Stage::Acquire,
            (_, Err(CallError::Status(status))) if LOSSES.contains(&&*status.message) => self.lost(context)?,
            (_, Err(_)) => Stage::Revoke,
        };
        Ok(())
    }

    /// Checks a reply, and returns the next stage.
    fn succeeded(&mut self, context: &mut Context<'_>, reply: Bytes) -> Result<Stage, Violation> {
        let key = key_of(self.lease);
        let fail = |text: String| Err(Oracle::Lock.violation(format!("the key {key:?} {text}")));
        let place_in = |reply| message::<pb::RangeResponse>(reply).kvs.first().map(|kv| kv.create_revision);
        // A restore may have brought back this key or an earlier one.
        let is_rewound = context.oracles.leases.was_ended_by_restore(self.lease);
        Ok(match self.stage {
            Stage::Grant => {
                self.lease = LeaseId(message::<pb::LeaseGrantResponse>(reply).id);
                self.renew_at = context.rng.chance(3, 4).then_some(context.now + RENEWAL_INTERVAL);
                Stage::Acquire
            }
            Stage::Acquire if self.is_election => {
                Stage::ReadLeader { place: message::<CampaignResponse>(reply).leader.unwrap_or_default().rev }
            }
            Stage::Acquire => Stage::ReadKey { at: message::<LockResponse>(reply).header.unwrap_or_default().revision },
            Stage::ReadKey { at } => {
                let Some(place) = place_in(reply) else { return fail(format!("was gone when Lock returned at {at}")) };
                self.acquired(context, place, at)?;
                Stage::Release { place }
            }
            Stage::ReadLeader { place } => {
                let LeaderResponse { header, kv } = message(reply);
                match kv.unwrap_or_default().create_revision {
                    first if first < place && !is_rewound => {
                        return fail(format!("won a campaign at place {place}, behind {first}"));
                    }
                    first if first != place => return self.lost(context),
                    _ => self.acquired(context, place, header.unwrap_or_default().revision)?,
                }
                Stage::Proclaim { place }
            }
            Stage::Proclaim { place } => Stage::Release { place },
            Stage::Release { place } => Stage::ReadReleased { place },
            Stage::ReadReleased { .. } | Stage::ProclaimLate { .. } if is_rewound => Stage::Revoke,
            Stage::ReadReleased { place } if place_in(reply) == Some(place) => {
                return fail("outlives its release".into());
            }
            Stage::ReadReleased { place } if self.is_election => Stage::ProclaimLate { place },
            Stage::ProclaimLate { .. } => return fail("is proclaimed after its release".into()),
            Stage::ReadReleased { .. } => Stage::Revoke,
            Stage::Revoke | Stage::Done => Stage::Grant,
        })
    }

    fn acquired(&self, Context { oracles, now, .. }: &mut Context<'_>, place: i64, at: i64) -> Verdict {
        oracles.locks.check_acquired(self.number, (self.lease, Revision(place), Revision(at)), &oracles.leases, *now)
    }

    fn lost(&self, Context { oracles, now, .. }: &mut Context<'_>) -> Result<Stage, Violation> {
        oracles.locks.check_lost(self.number, self.lease, LossEvidence::Read, &oracles.leases, *now)?;
        Ok(Stage::Revoke)
    }
}
