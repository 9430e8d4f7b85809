//! A member that starts with the data of a former cluster.
//!
//! An operator who restores a backup or recreates a cluster may forget to delete one data directory. That member then
//! starts with an unrelated log, under the same IDs and with entries of the same index and term. In some runs this
//! happens to the member that starts late. It must notice the problem and stop. The operator then deletes the data, and
//! the member starts as a new one.
//!
//! Until then the member has no clients, and the other oracles ignore it, because its committed entries were never
//! committed in this cluster.

use std::error::Error;

use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{
    Configuration, Entry, FEATURE_LEVEL, HardState, Identity, Payload, Recovered, RecoveryState,
};
use quorate_core::format::codec;
use quorate_core::operation::Proposal;
use quorate_core::request::PutRequest;
use quorate_core::rng::Rng;
use quorate_core::{BootId, Generation, Incarnation, Instant, LogIndex, NodeId, Term};
use quorate_member::{boot, wal};

use super::late_frames::LateFrames;
use super::traffic::send_frame;
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::{Actions, Process, Start};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::addresses::{CLUSTER, initial_member_id};
use crate::plan::swarm::Stream;

/// The member with the old data.
#[derive(Default)]
pub(crate) enum FormerMember {
    /// The old data was deleted, or the run has no such member.
    #[default]
    Over,
    /// The member starts after the cluster has committed an entry without it.
    Awaited,
    /// The member's process, and the index and term of the last entry in its log.
    Running(Box<Process>, (LogIndex, Term)),
}

impl FormerMember {
    /// Whether the member on this machine has the old data.
    pub(crate) fn is_on(&self, env: &Env, member: usize) -> bool {
        member + 1 == env.setup.members && !matches!(self, FormerMember::Over)
    }

    /// Starts the member with the old data, or runs its next turn.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        late_frames: &mut LateFrames,
        now: Nanos,
    ) -> Verdict {
        let member = env.setup.members - 1;
        let local = Instant(now);
        let mut former = std::mem::take(self);
        match &mut former {
            FormerMember::Over => return Ok(()),
            FormerMember::Awaited if oracles.consensus.last_committed() > LogIndex(0) => {
                former = start_former_member(env, now, member)?;
            }
            FormerMember::Awaited => {}
            FormerMember::Running(process, last) => {
                let mut actions = Actions::default();
                run(process, local, &mut actions).map_err(|error| Oracle::Recovery.violation(error.to_string()))?;
                check_former_member(member, process, *last)?;
                for frame in actions.frames {
                    send_frame(env, oracles, (&mut *late_frames, None), now, member, frame)?;
                }
                if actions.is_other_cluster {
                    return replace_former_data(env, now, member);
                }
            }
        }
        *self = former;
        env.events.push(now + env.setup.knobs.heartbeat / 2, queue::NEMESIS, Event::FormerMemberStep);
        Ok(())
    }
}

fn start_former_member(env: &mut Env, now: Nanos, member: usize) -> Result<FormerMember, Violation> {
    let rng = &mut env.setup.stream(Stream::LateStart, 1);
    let id = initial_member_id(member);
    let voters: Vec<NodeId> = (0..env.setup.members).map(initial_member_id).collect();
    let log = former_log(rng, id, &voters);
    let last = log.entries.last().map(|entry| (entry.index, entry.term)).expect("it has entries");
    let (disk, backends) = (SimDisk::new(), SimBackends::new(rng.split(1), env.setup.knobs.flush_batches));
    let fail = |error: &dyn std::fmt::Debug| Oracle::Recovery.violation(format!("old data cannot be used: {error:?}"));
    boot::create_log_of(disk.clone(), wal::Options::default(), &log).map_err(|error| fail(&error))?;
    let start = Start {
        machine: member,
        member: id,
        active_configs: Some(vec![voters.clone()]),
        voters,
        joins: false,
        initial_members: env.setup.members,
        churn: None,
        is_excluded: false,
        begins_with_majority: true,
        level: FEATURE_LEVEL,
        knobs: &env.setup.knobs,
        policies: &env.setup.policies,
        now: Instant(now),
    };
    let process = Process::start(&start, &disk, &backends, rng).map_err(|error| fail(&error))?;
    env.trace.event(now, Kind::Member, member, last.0.0, &[], || format!("starts with old data up to {last:?}"));
    env.recorder.note(now, || {
        let text = format!("starts with the data of a former cluster, up to entry {} of term {}", last.0, last.1);
        TimelineEvent::Started { member, text }
    });
    env.transports.former_member = Some(member);
    Ok(FormerMember::Running(Box::new(process), last))
}

/// Checks that no entry of this cluster enters the old log, and that the member follows no leader, which could
/// confirm reads of the old data.
fn check_former_member(member: usize, process: &Process, last: (LogIndex, Term)) -> Verdict {
    let raft = process.replica().raft();
    let is_same = raft.status().last == last.0 && raft.entry(last.0).is_none_or(|entry| entry.term == last.1);
    let leader = raft.status().leader;
    if is_same && leader.is_none() {
        return Ok(());
    }
    let text = format!(
        "{member} has the data of a former cluster up to entry {} of term {}, follows {leader:?} and has reached {}",
        last.0,
        last.1,
        raft.status().last,
        member = Name(member)
    );
    Err(Oracle::Recovery.violation(text))
}

/// Restarts the member without the old data, after it has stopped.
fn replace_former_data(env: &mut Env, now: Nanos, member: usize) -> Verdict {
    env.trace.event(now, Kind::Member, member, 0, &[], || "finds another cluster, and stops".into());
    env.recorder
        .note(now, || TimelineEvent::Died { member, text: "finds another cluster than its own, and stops".into() });
    let epoch = env.machines[member].epoch;
    env.events.push(now + 100 * MILLI, queue::NEMESIS, Event::Start { member, epoch });
    Ok(())
}

/// Runs a process until it has no work left. Its disk takes no time.
fn run(process: &mut Process, now: Instant, actions: &mut Actions) -> Result<(), Box<dyn Error>> {
    process.turn(now, actions);
    while process.can_write() || process.can_apply() || process.has_input() {
        if process.can_write() {
            process.write()?;
            process.synced(false)?;
        }
        process.apply(now, usize::MAX, actions)?;
        process.turn(now, actions);
    }
    Ok(())
}

/// Draws the log of a former cluster with the same members. Its terms are low, like those of this run.
fn former_log(rng: &mut Rng, member: NodeId, voters: &[NodeId]) -> Recovered {
    let config = Configuration {
        voters: voters.iter().map(|id| (*id, Incarnation(rng.next_u64()))).collect(),
        ..Configuration::default()
    };
    let incarnation = config.voters[&member];
    let mut term = Term(1 + rng.below(3));
    let put = |index: u64| {
        let put = PutRequest::new(format!("k{:03}", index % 20).into_bytes(), "former");
        let origin = Origin { member, boot_id: BootId(incarnation.0), sequence: index };
        Payload::Command(codec::encode(&Proposal::new(origin.into(), Command::Put(put), Author::Nobody)))
    };
    let length = 1 + rng.below(300);
    let entries: Vec<Entry> = (1..=length)
        .map(|index| {
            term = Term(term.0 + u64::from(rng.chance(1, 100)));
            let payload = if index == 1 { Payload::Config(config.clone()) } else { put(index) };
            Entry { term, index: LogIndex(index), payload }
        })
        .collect();
    Recovered {
        identity: Identity { cluster: CLUSTER, member, incarnation, recovery_state: RecoveryState::Normal },
        hard_state: HardState { term, vote: None, commit: LogIndex(1 + rng.below(length)) },
        start_index: LogIndex(0),
        start_term: Term(0),
        config,
        entries,
        generation: Generation::first(incarnation),
    }
}
