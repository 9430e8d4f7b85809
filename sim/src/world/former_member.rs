//! A member that comes back with the data of a former cluster.
//!
//! An operator who restores a backup, or begins anew, may forget a data directory: then that member starts with a log
//! that has nothing to do with the others', under the same IDs, and with entries of the same index and term. In some runs
//! the member that starts late does. It has to notice and to stop. Then the operator removes that data, and the member
//! starts as a new one.
//!
//! Meanwhile it has no clients, and what it holds is no concern of the other oracles: its committed entries were never
//! committed here.

use quorate_core::auth::Author;
use quorate_core::command::{Command, Envelope, Origin};
use quorate_core::entry::{
    Configuration, Entry, FEATURE_LEVEL, HardState, Identity, Payload, Recovered, RecoveryState,
};
use quorate_core::format::codec;
use quorate_core::request::PutRequest;
use quorate_core::rng::Rng;
use quorate_core::{Blob, Generation, Incarnation, Instant, LogIndex, NodeId, Term};
use quorate_node::{boot, wal};

use super::World;
use super::event::{Event, queue};
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::env::member::{Actions, CLUSTER, Process, Start, initial_member_id};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Verdict, Violation};
use crate::plan::swarm::Stream;
use crate::time::{MILLI, Nanos};
use crate::trace::Kind;

/// The member with the old data.
#[derive(Default)]
pub(super) enum FormerMember {
    /// There is none any more, or there never was.
    #[default]
    Over,
    /// It starts once the cluster has begun without it.
    Awaited,
    /// It runs. The last entry of its log.
    Running(Box<Process>, (LogIndex, Term)),
}

impl World {
    /// Whether the member on this machine has the old data.
    pub(super) fn is_former_member(&self, member: usize) -> bool {
        member + 1 == self.setup.members && !matches!(self.former_member, FormerMember::Over)
    }

    /// The member with the old data starts or goes on.
    pub(super) fn former_member_step(&mut self, now: Nanos) -> Verdict {
        let member = self.setup.members - 1;
        let local = Instant(now);
        let mut former = std::mem::take(&mut self.former_member);
        match &mut former {
            FormerMember::Over => return Ok(()),
            FormerMember::Awaited if self.consensus.last_committed() > LogIndex(0) => {
                former = self.start_former_member(now, member)?;
            }
            FormerMember::Awaited => {}
            FormerMember::Running(process, last) => {
                let mut actions = Actions::default();
                run(process, local, &mut actions).map_err(|error| Violation::new("recovery", error))?;
                self.check_former_member(member, process, *last)?;
                for frame in actions.frames {
                    self.send_frame(now, member, frame.to, frame.bytes, frame.bulk);
                }
                if actions.is_other_cluster {
                    return self.replace_former_data(now, member);
                }
            }
        }
        self.former_member = former;
        self.events.push(now + self.setup.knobs.heartbeat / 2, queue::NEMESIS, Event::FormerMemberStep);
        Ok(())
    }

    fn start_former_member(&mut self, now: Nanos, member: usize) -> Result<FormerMember, Violation> {
        let rng = &mut self.setup.stream(Stream::LateStart, 1);
        let id = initial_member_id(member);
        let voters: Vec<NodeId> = (0..self.setup.members).map(initial_member_id).collect();
        let log = former_log(rng, id, &voters);
        let last = log.entries.last().map(|entry| (entry.index, entry.term)).expect("it has entries");
        let (disk, backends) = (SimDisk::new(), SimBackends::new(rng.split(1), self.setup.knobs.flush_batches));
        let fail =
            |error: &dyn std::fmt::Debug| Violation::new("recovery", format!("old data cannot be used: {error:?}"));
        boot::create_log_of(disk.clone(), wal::Options::default(), &log).map_err(|error| fail(&error))?;
        let start = Start {
            machine: member,
            member: id,
            active_configs: Some(vec![voters.clone()]),
            voters,
            joins: false,
            initial_members: self.setup.members,
            churn: None,
            is_excluded: false,
            begins_with_majority: true,
            level: FEATURE_LEVEL,
            knobs: &self.setup.knobs,
            policies: &self.setup.policies,
            now: Instant(now),
        };
        let process = Process::start(&start, &disk, &backends, rng).map_err(|error| fail(&error))?;
        self.trace.event(now, Kind::Member, member, last.0.0, &[], || format!("starts with old data up to {last:?}"));
        self.note(now, || {
            let text = format!("starts with the data of a former cluster, up to entry {} of term {}", last.0, last.1);
            TimelineEvent::Started { member, text }
        });
        Ok(FormerMember::Running(Box::new(process), last))
    }

    /// Nothing of this cluster gets into the old log, and the member follows no leader who would confirm reads of it.
    fn check_former_member(&self, member: usize, process: &Process, last: (LogIndex, Term)) -> Verdict {
        let raft = process.replica().raft();
        let is_same = raft.status().last == last.0 && raft.entry(last.0).is_none_or(|entry| entry.term == last.1);
        let leader = raft.status().leader;
        if is_same && leader.is_none() {
            return Ok(());
        }
        let text = format!(
            "member {member} has the data of a former cluster up to entry {} of term {}, follows {leader:?} and has got to {}",
            last.0,
            last.1,
            raft.status().last
        );
        Err(Violation::new("recovery", text))
    }

    /// The member has stopped. The operator removes the old data.
    fn replace_former_data(&mut self, now: Nanos, member: usize) -> Verdict {
        self.trace.event(now, Kind::Member, member, 0, &[], || "finds another cluster, and stops".into());
        self.note(now, || TimelineEvent::Died { member, text: "finds another cluster than its own, and stops".into() });
        let epoch = self.machines[member].epoch;
        self.events.push(now + 100 * MILLI, queue::NEMESIS, Event::Start { member, epoch });
        Ok(())
    }
}

/// Does all that a process has to do now. Its disk is fast.
fn run(process: &mut Process, now: Instant, actions: &mut Actions) -> Result<(), String> {
    process.turn(now, actions);
    while process.can_write() || process.can_apply() || process.has_input() {
        if process.can_write() {
            process.write().map_err(|error| error.to_string())?;
            process.synced(false).map_err(|error| error.to_string())?;
        }
        process.apply(now, usize::MAX, actions).map_err(|error| error.to_string())?;
        process.turn(now, actions);
    }
    Ok(())
}

/// The log of a cluster of the same members. Its terms are low, as those of this run are.
fn former_log(rng: &mut Rng, member: NodeId, voters: &[NodeId]) -> Recovered {
    let config = Configuration {
        voters: voters.iter().map(|id| (*id, Incarnation(rng.next_u64()))).collect(),
        ..Configuration::default()
    };
    let incarnation = config.voters[&member];
    let mut term = Term(1 + rng.below(3));
    let put = |index: u64| {
        let (key, value) = (Blob::from(format!("k{:03}", index % 20).into_bytes()), Blob::from("former"));
        let put = PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false };
        let origin = Origin { member, incarnation, sequence: index };
        Payload::Command(codec::encode(&Envelope { origin, command: Command::Put(put), author: Author::Nobody }))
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
