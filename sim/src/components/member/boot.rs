//! Starts a member from generated logs, states and flags, and compares its decision with the table in
//! `quorate_member::boot`.

use std::collections::BTreeMap;

use quorate_core::auth::Author;
use quorate_core::bump::{self, Bump};
use quorate_core::command::Command;
use quorate_core::entry::RecoveryState::{Bootstrapping, Normal, Recovering};
use quorate_core::entry::{Configuration, Entry, HardState, Payload, Record, Recovered};
use quorate_core::format::codec;
use quorate_core::format::wal::{Damage, file_name};
use quorate_core::operation::{Operation, Proposal};
use quorate_core::request::{Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::store::Members;
use quorate_core::{Incarnation, Instant, LogIndex, NodeId, Term, replica};
use quorate_member::applier::{Applier, Input};
use quorate_member::boot::{self, BootError, BootOptions, BootResult, Conflict, Stamp, StartEvent, StartOptions};
use quorate_member::disk::Disk as _;
use quorate_member::quorum_info::QuorumInfo;
use quorate_member::service::MemberStatus;
use quorate_member::wal::{self, Inspected, Wal};

use super::log_model::{self, configs_since, last_index};
use super::{OWN, SECOND, applier_config, entry, proposal};
use crate::components::replica::steps;
use crate::components::{Outcome, below};
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::name::Name;
use crate::env::member::SimStorage;
use crate::plan::addresses::{CLUSTER, peer_url};
use crate::plan::draw::one_of;

pub(super) type Started = boot::Started<SimDisk, SimBackends>;

/// The contents of a member's disks, and its flags.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) log: Recovered,
    /// The entries in the applied state. Without any, the state is missing.
    pub(super) applied: Vec<Entry>,
    fault: Option<Fault>,
    options: StartOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    NoLog,
    BadHeader,
    BadRecord,
    BadState,
    /// The log is a copy from before the latest start.
    OutdatedLog,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Creates,
    Continues,
    KeepsOnlyLog,
    StartsOver,
    RefusesLog,
    RefusesState,
    RefusesToForce,
    Misses(LogIndex, LogIndex),
    Conflict(Conflict),
    Removed,
}

/// Sets of voters. All but the first two can restore member 1.
const VOTERS: [&[u64]; 6] = [&[1], &[1, 2], &[1, 2, 3], &[1, 2, 3], &[2], &[2, 3]];

fn draw_voters(rng: &mut Rng) -> Vec<NodeId> {
    one_of(rng, &VOTERS).iter().copied().map(NodeId).collect()
}

fn can_restore(voters: &[NodeId]) -> bool {
    voters.len() > 2 || !voters.contains(&OWN)
}

fn voter_sets(configs: &[&Configuration]) -> Vec<Vec<NodeId>> {
    let sets = configs.iter().flat_map(|config| [&config.voters, &config.outgoing]);
    sets.filter(|set| !set.is_empty()).map(|set| set.keys().copied().collect()).collect()
}

fn members_after<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Members {
    let mut members = Members::new([], []);
    for entry in entries {
        if let Payload::Command(bytes) = &entry.payload
            && let Ok(Proposal { operation: Operation::V3(command), .. }) = codec::decode(bytes.0.clone())
        {
            members.apply(&command);
        }
    }
    members
}

impl Case {
    /// Returns one of three voters, with an empty log.
    pub(super) fn new(rng: &mut Rng) -> Self {
        let (mut log, incarnation) = (log_model::empty(rng), Incarnation(rng.next_u64()));
        log.config.voters = (1..=3).map(|id| (NodeId(id), log.identity.incarnation)).collect();
        (log.identity.recovery_state, log.hard_state.term) = (Normal, Term(1));
        let voters = (1..=1 + rng.below(2)).map(NodeId).collect();
        let options = StartOptions {
            boot: BootOptions {
                cluster: CLUSTER,
                member: OWN,
                voters,
                incarnation,
                joins: false,
                active_configs: None,
            },
            is_excluded: false,
            begins_with_majority: false,
            forces_new_cluster: false,
            leaves_timeline: false,
            bump: quorate_member::boot::BumpOptions::default(),
            log_memory_bytes: u64::MAX,
            wal: wal::Options { segment_bytes: 1_024 },
            applier: applier_config(rng),
            replica: replica::Config { publish: Some(record(0)), ..steps::config(SECOND, rng) },
            now: Instant(0),
        };
        Self { log, applied: Vec::new(), fault: None, options }
    }

    fn draw(rng: &mut Rng) -> Self {
        let Self { mut log, mut options, .. } = Self::new(rng);
        let incarnation = log.identity.incarnation;
        let set = |rng: &mut Rng| draw_voters(rng).into_iter().map(|id| (id, incarnation)).collect::<BTreeMap<_, _>>();
        let config = |rng: &mut Rng| {
            let outgoing = if rng.chance(1, 5) { set(rng) } else { BTreeMap::new() };
            Configuration { voters: set(rng), outgoing, ..Configuration::default() }
        };
        let draw_entry = |index| {
            let change = match rng.below(7) {
                _ if index == 1 => MemberChange::Bootstrap((0..=below(rng, 3)).map(record).collect()),
                0 | 1 => MemberChange::Remove { id: one_of(rng, &[OWN, OWN, NodeId(2)]), strict: false },
                2 => MemberChange::Add { member: record(3), learners_max: 1, strict: false },
                3 => MemberChange::Add { member: rejected_learner(), learners_max: 0, strict: false },
                _ => return entry(index, Payload::Config(config(rng))),
            };
            proposal(index, Author::Member, Command::Members(change))
        };
        let history: Vec<_> = (1..=5).map(draw_entry).collect();
        let last = below(rng, 5);
        let (start, applied) = (below(rng, last + 1), history[..below(rng, last + 2)].to_vec());
        (log.start_index, log.start_term) = (LogIndex(start as u64), Term(u64::from(start > 0)));
        (log.config, log.entries) = (config(rng), history[start..last].to_vec());
        log.hard_state.commit = LogIndex(rng.below(last as u64 + 1));
        log.identity.recovery_state = one_of(rng, &[Normal, Normal, Normal, Recovering, Bootstrapping]);
        (options.forces_new_cluster, options.boot.joins) = (rng.chance(1, 3), rng.chance(1, 3));
        options.boot.active_configs = rng.chance(3, 4).then(|| (0..rng.below(3)).map(|_| draw_voters(rng)).collect());
        let fault = one_of(rng, &[Fault::NoLog, Fault::NoLog, Fault::BadHeader, Fault::BadRecord, Fault::BadState]);
        let fault = (rng.chance(1, 3) && (fault != Fault::BadState || !applied.is_empty())).then_some(fault);
        if fault.is_none() && (start..=last).contains(&applied.len()) && rng.chance(1, 2) {
            let (name, peer_urls) = (record(below(rng, 2)).name, record(below(rng, 2)).peer_urls);
            options.replica.publish = Some(Member { id: NodeId(9), name, peer_urls, ..record(0) });
        }
        Self { log, applied, fault, options }
    }

    /// Writes the disks, and starts the member from them.
    pub(super) fn start(&self, report: &mut dyn FnMut(StartEvent)) -> Outcome<Result<Started, BootError>> {
        let (mut disk, state) = (SimDisk::untracked(), SimBackends::new(Rng::new(0), 1));
        boot::create_log_of(&mut disk, self.options.wal, &self.log)?;
        if !self.applied.is_empty() {
            let mut applier = Applier::open(self.options.applier.clone(), state.clone(), self.log.generation)?;
            applier.run_turn(Instant(0), &mut [Input::Apply(self.applied.clone())].into(), &mut Default::default())?;
        }
        match self.fault {
            None => {}
            Some(Fault::NoLog) => disk = SimDisk::untracked(),
            Some(Fault::BadHeader) => disk.write_at(&file_name(1), 0, &[0])?,
            Some(Fault::BadRecord) => {
                let (mut wal, _) = Wal::open(disk.clone(), self.options.wal)?;
                let offset = Inspected::read(&mut disk)?.contents.end;
                wal.append(&[Record::HardState(self.log.hard_state)])?;
                wal.sync()?;
                wal.mark()?;
                disk.write_at(&file_name(wal.segment()), offset.into(), &[0])?;
            }
            Some(Fault::BadState) => state.corrupt(),
            Some(Fault::OutdatedLog) => {
                let (incarnation, commit) = (self.log.identity.incarnation, self.log.hard_state.commit);
                state.set_stamp(Stamp { incarnation, segment: 100, commit });
            }
        }
        let before = (wal::read(&mut disk).ok(), state.inventory());
        let result = boot::start(&mut SimStorage { disk: &disk, backends: &state }, self.options.clone(), report);
        match &result {
            Ok(started) => {
                let Recovered { identity, hard_state: HardState { commit, .. }, .. } = wal::read(&mut disk)?;
                let stamp = Stamp { incarnation: identity.incarnation, segment: started.wal.segment(), commit };
                same!("the stamp", state.inventory().stamp, Some(stamp));
            }
            Err(error) if error.may_be_restored() || refusal(error) == Decision::RefusesToForce => {
                same!("the data after a refusal", (wal::read(&mut disk).ok(), state.inventory()), before);
            }
            Err(_) => {}
        }
        Ok(result)
    }

    /// Returns the entries of the applied state that survive the fault.
    fn usable(&self) -> &[Entry] {
        if self.fault == Some(Fault::BadState) { &[] } else { &self.applied }
    }

    /// Returns the member records once all of `log` is applied.
    fn final_members(&self, log: &Recovered) -> Members {
        let unapplied = log.entries.iter().filter(|entry| entry.index.0 > self.usable().len() as u64);
        members_after(self.usable().iter().chain(unapplied))
    }

    fn configured(&self) -> &Member {
        self.options.replica.publish.as_ref().expect("every case has a record")
    }

    fn expected(&self) -> Decision {
        let (log, boot, is_forced) = (&self.log, &self.options.boot, self.options.forces_new_cluster);
        let (start, last, applied) = (log.start_index, last_index(log), LogIndex(self.usable().len() as u64));
        let agree = |sets: &[Vec<NodeId>]| !is_forced && !sets.is_empty() && sets.iter().all(|it| can_restore(it));
        let others_agree = boot.active_configs.as_deref().is_some_and(agree);
        let mut sets = voter_sets(&configs_since(log, log.hard_state.commit));
        // A set of voters has ended if the others know only sets with a voter that the log adds after it.
        let latest = &configs_since(log, last)[0].voters;
        let is_after = |set: &[NodeId], it: &[NodeId]| it.iter().any(|id| latest.contains_key(id) && !set.contains(id));
        sets.retain(|set| !others_agree || !boot.active_configs.iter().flatten().all(|it| is_after(set, it)));
        let log_agrees = agree(&sets);
        let (state, has_peers) = (log.identity.recovery_state, log.config.members().any(|(id, _)| id != OWN));
        let decision = match self.fault {
            Some(Fault::NoLog) if applied.0 > 0 && !others_agree => Decision::Conflict(Conflict::LogMissing),
            Some(Fault::NoLog) if is_forced && (boot.joins || boot.voters.len() > 1) => Decision::RefusesToForce,
            Some(Fault::NoLog) => Decision::Creates,
            Some(Fault::BadHeader | Fault::OutdatedLog) if others_agree => Decision::StartsOver,
            Some(Fault::OutdatedLog) => Decision::Conflict(Conflict::LogOutdated { last }),
            Some(Fault::BadRecord) if others_agree && log_agrees => Decision::StartsOver,
            Some(Fault::BadHeader | Fault::BadRecord) => Decision::RefusesLog,
            _ if is_forced && (state == Recovering || (last.0 == 0 && has_peers)) => Decision::RefusesToForce,
            _ if (start..=last).contains(&applied) => Decision::Continues,
            _ if applied < start && state == Normal && log_agrees => Decision::KeepsOnlyLog,
            _ if others_agree && (log_agrees || applied > last) => Decision::StartsOver,
            Some(Fault::BadState) => Decision::RefusesState,
            None if applied < start => Decision::Conflict(Conflict::StateOutdated { applied, start }),
            None => Decision::Misses(last.next(), applied),
        };
        let (members, other) = (self.final_members(log), Member { id: NodeId(2), ..self.configured().clone() });
        if !is_forced && members.get(OWN).is_some() && members.get(other.id) == Some(&other) {
            return Decision::Conflict(Conflict::OtherMember {
                id: OWN,
                owner: record(0).name,
                configured: other.name,
            });
        }
        let has_changed = start.0 > 0 || configs_since(log, start).len() > 1;
        let configs = configs_since(log, applied.max(log.hard_state.commit));
        let is_left_out = matches!(configs[..], [only] if only.members().all(|(id, _)| id != OWN));
        let is_committed = has_changed && start <= applied.max(log.hard_state.commit);
        let is_removed = is_left_out && is_committed && members_after(self.usable()).is_removed(OWN);
        if is_removed && matches!(decision, Decision::Continues | Decision::KeepsOnlyLog) {
            Decision::Removed
        } else {
            decision
        }
    }

    fn check(&self, rng: &mut Rng) -> Outcome {
        let (mut events, expected) = (Vec::new(), self.expected());
        let started = match self.start(&mut |event| events.push(event))? {
            Ok(started) => started,
            Err(error) => {
                let asks = error.may_be_restored() && self.options.boot.active_configs.is_none();
                same!("whether the member asks the others", matches!(error, BootError::AskOthers(_)), asks);
                same!("the refusal", refusal(&error), expected);
                return Ok(());
            }
        };
        let decision = match started.result {
            BootResult::Created => Decision::Creates,
            BootResult::Opened if started.applier.is_state_lost() => Decision::KeepsOnlyLog,
            BootResult::Opened => Decision::Continues,
            _ => Decision::StartsOver,
        };
        same!("the decision", &decision, &expected);
        same!("whether the replica lacks a state", started.replica.is_diverged(), decision == Decision::KeepsOnlyLog);
        same!("the published ID", started.replica.config().publish.as_ref().map(|it| it.id), Some(OWN));
        let is_forced = self.options.forces_new_cluster && decision == Decision::Continues;
        let (revision, applied) = (started.applier.published().view.revision(), started.applier.applied());
        let is_reported = events.contains(&StartEvent::LogOpened(started.result.clone()))
            && events.contains(&StartEvent::StateOpened { revision, applied })
            && events.iter().any(|it| matches!(it, StartEvent::StatePutAside(_)))
                == (self.fault == Some(Fault::BadState))
            && events.iter().any(|it| matches!(it, StartEvent::StateLost(_))) == (decision == Decision::KeepsOnlyLog)
            && events.iter().any(|it| matches!(it, StartEvent::Forced(_))) == is_forced;
        require!(is_reported, "the start reports {events:?}");

        let Started { wal, applier, replica, removed_peers, .. } = started;
        let mut disk = wal.into_disk();
        disk.power_cut(rng);
        let log = wal::read(&mut disk)?;
        match decision {
            _ if is_forced => self.check_forced(&log, &removed_peers)?,
            Decision::Continues | Decision::KeepsOnlyLog => {
                same!("the log", &log, &self.log);
            }
            _ => {
                let is_new = decision == Decision::Creates && !self.options.boot.joins && self.applied.is_empty();
                let expected =
                    if is_new { (Bootstrapping, self.options.boot.incarnation) } else { (Recovering, Incarnation(0)) };
                same!("the new log's own voter", (log.identity.recovery_state, log.config.voters[&OWN]), expected);
            }
        }
        check_answers(&log, &replica, &applier, rng)
    }

    /// A forced member must keep its entries, and add those that leave it alone in a new term. It must not dial
    /// the former members.
    fn check_forced(&self, log: &Recovered, removed_peers: &[NodeId]) -> Outcome {
        let alone = Configuration { voters: [(OWN, log.identity.incarnation)].into(), ..Configuration::default() };
        same!("the forced configuration", configs_since(log, last_index(log)), [&alone]);
        same!("the forced recovery state", log.identity.recovery_state, Normal);
        let has_new_term = (log.hard_state.term, log.hard_state.vote) == (Term(2), Some(OWN));
        require!(
            *log == self.log || (has_new_term && log.entries.starts_with(&self.log.entries)),
            "the log is {log:?}"
        );
        let members = self.final_members(log);
        let is_alone = members.iter().map(|it| (it.id, &it.peer_urls)).eq([(OWN, &self.configured().peer_urls)]);
        require!(is_alone || self.final_members(&self.log).is_removed(OWN), "the forced members are {members:?}");
        let former = self.final_members(&self.log);
        let dialled = former.iter().map(|it| it.id).find(|id| *id != OWN && !removed_peers.contains(id));
        same!("a former member that the forced one may dial", dialled, None::<NodeId>);
        let rejected = rejected_learner().id;
        let is_reusable = is_alone && removed_peers.contains(&rejected) && !members.is_removed(rejected);
        require!(!is_reusable, "a new member could get the ID {rejected:?}, which the forced one refuses");
        Ok(())
    }
}

/// A member whose addition fails, and which no configuration has.
fn rejected_learner() -> Member {
    Member { is_learner: true, ..record(8) }
}

fn refusal(error: &BootError) -> Decision {
    match error {
        BootError::AskOthers(reason) => refusal(reason),
        BootError::Damage(Damage::Missing { first, last }) => Decision::Misses(*first, *last),
        BootError::Damage(_) => Decision::RefusesLog,
        BootError::Removed => Decision::Removed,
        BootError::Io(_) => error.conflict().cloned().map_or(Decision::RefusesToForce, Decision::Conflict),
        _ => Decision::RefusesState,
    }
}

/// Checks the answers to a peer that has lost data. A member that may be outdated must not let that peer start over.
fn check_answers(
    log: &Recovered,
    replica: &replica::Replica,
    applier: &Applier<SimBackends>,
    rng: &mut Rng,
) -> Outcome {
    let (info, raft, view) = (QuorumInfo::of(replica.raft()), replica.status().clone(), &applier.published().view);
    let (commit, is_normal) = (raft.commit, log.identity.recovery_state == Normal);
    let mut configs = configs_since(log, commit);
    configs.drain(1..configs.len().max(2) - 1);
    same!("the active configurations", info.active_configs(), voter_sets(if is_normal { &configs[..] } else { &[] }));
    let status = MemberStatus { raft, applied: applier.applied(), disk_bytes: 0, is_diverged: rng.chance(1, 4) };
    let knows = is_normal && !status.is_diverged && status.applied.0 > 0;
    for (id, index) in [(2, commit), (3, commit), (3, commit.next())] {
        let peer = (NodeId(id), log.identity.incarnation);
        let is_replaced = index == commit && configs.iter().all(|config| config.members().all(|it| it != peer));
        same!("whether {peer:?} is excluded", info.reports_excluded(&status, view, peer, index), knows && is_replaced);
    }
    Ok(())
}

pub(super) fn decide(rng: &mut Rng) -> Outcome {
    let case = Case::draw(rng);
    Ok(case.check(rng).map_err(|error| format!("{error}, in {case:?}"))?)
}

pub(super) fn outdated_log(rng: &mut Rng) -> Outcome {
    let mut case = Case::new(rng);
    case.log.entries = vec![entry(1, Payload::Empty)];
    case.fault = Some(Fault::OutdatedLog);
    for voters in [None, Some(2), Some(3)] {
        case.options.boot.active_configs = voters.map(|count: u64| vec![(1..=count).map(NodeId).collect()]);
        case.check(rng)?;
    }
    Ok(())
}

pub(super) fn forced_bump(rng: &mut Rng) -> Outcome {
    let mut case = Case::new(rng);
    case.log.config.voters.retain(|id, _| *id == OWN);
    case.applied = vec![proposal(1, Author::Member, Command::Members(MemberChange::Bootstrap(vec![record(0)])))];
    case.log.entries = case.applied.clone();
    case.options.forces_new_cluster = true;
    let mut disk = case.start(&mut drop)??.wal.into_disk();
    same!("the entries of a forced member that was alone", &wal::read(&mut disk)?.entries, &case.applied);

    case.options.bump.forced_amount = Some(1_000);
    let mut disk = case.start(&mut drop)??.wal.into_disk();
    let expected = Operation::from(bump::Command { bump: Bump::By(1_000), only_at: None });
    let is_bump = |entry: &Entry| {
        let Payload::Command(bytes) = &entry.payload else { return false };
        codec::decode::<Proposal>(bytes.0.clone()).is_ok_and(|it| it.operation == expected)
    };
    require!(wal::read(&mut disk)?.entries.iter().any(is_bump), "a member that was alone ignores the bump");
    Ok(())
}

fn record(member: usize) -> Member {
    let (name, peer_urls) = (Name(member).to_string(), vec![peer_url(member, 2380)]);
    Member { id: NodeId(member as u64 + 1), name, peer_urls, client_urls: Vec::new(), is_learner: false }
}
