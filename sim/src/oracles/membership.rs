//! `membership` and `quorum`: checks membership changes, and the quorums that commit entries.
//!
//! The `membership` oracle checks that:
//! - Member records follow from the log by etcd's rules, and member lists are linearizable.
//! - Configurations change one step at a time, and are committed by their own voters.
//! - A member that has lost its disk counts for quorums again only after a committed configuration readmits it.
//! - A learner never campaigns. A removed member does not campaign once a majority knows of the removal.
//!
//! The `quorum` oracle checks that a majority of the voters has durably stored each entry that a leader commits.
//!
//! This file implements etcd's rules independently of the store. The records that a member publishes must equal the
//! records that this implementation derives from the log.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Configuration, Entry, Identity, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::raft::{Raft, Role, Status};
use quorate_core::request::{Member, MemberChange};
use quorate_core::store::Members;
use quorate_core::{Incarnation, LogIndex, NodeId, Term};

use super::evidence::Clue;
use super::{Oracle, Verdict};
use crate::devices::disk::DurableLog;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::plan::swarm::Churn;

/// How late a message may arrive that was sent before its receiver knew of the removal.
const LATE: Nanos = 15 * SECOND;

type Records = BTreeMap<NodeId, Member>;

/// The members in a response to a client.
pub(crate) enum MemberReply<'a> {
    /// A list of members, and whether it was requested to be linearizable.
    List(&'a [pb::Member], bool),
    /// The members after a successful change.
    Changed(&'a [pb::Member]),
}

/// Tracks the membership according to the log, and the versions that members and clients have seen.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    /// The records after the entry at an index, ascending.
    versions: Vec<(LogIndex, Records)>,
    /// The members in `--initial-cluster`. A member lists them until it has applied the first records.
    configured: Records,
    removed: BTreeSet<NodeId>,
    /// The origins of commands that were applied: each takes effect once.
    origins: BTreeSet<Origin>,
    /// Authentication may deny changes, and no reference model reports which. Most checks are then off.
    has_auth: bool,
    next: LogIndex,
    /// The committed configurations; ascending.
    committed: Vec<(LogIndex, Configuration)>,
    /// The members of the configurations that a leader has committed while its applier was behind. Those configurations
    /// enter `committed` only when an applier receives them.
    admitted: BTreeSet<(NodeId, Incarnation)>,
    /// All later configurations that are in the log of any member.
    uncommitted: BTreeMap<LogIndex, Vec<Configuration>>,
    /// What the disks have, or last had, of the log of each member's incarnation.
    logs: BTreeMap<(NodeId, Incarnation), DurableLog>,
    /// The current incarnation of each member.
    incarnations: BTreeMap<NodeId, Incarnation>,
    /// The last state of each leader: term, commit index, index of the latest configuration.
    leaders: BTreeMap<NodeId, (Term, LogIndex, LogIndex)>,
    /// When a member first knew that another one was removed.
    known_removals: BTreeMap<(NodeId, NodeId), Nanos>,
    /// What all voters had committed when the promotion of a learner was first requested.
    promotions: BTreeMap<NodeId, LogIndex>,
    /// The oldest version that a linearizable response to a new request may show.
    floor: usize,
    strict: bool,
    /// The member that forces a new cluster, until the configuration with only that member is committed.
    survivor: Option<NodeId>,
    was_forced: bool,
    /// The number of committed joint configurations.
    pub joint_changes: u64,
    /// The number of learners that clients had promoted.
    pub promoted: u64,
}

impl Membership {
    /// No members.
    #[must_use]
    pub(crate) fn new(churn: Option<Churn>) -> Self {
        let strict = churn.is_none_or(|churn| churn.strict);
        Self { versions: vec![(LogIndex(0), Records::new())], next: LogIndex(1), strict, ..Self::default() }
    }

    /// Sets the members in `--initial-cluster`.
    #[must_use]
    pub(crate) fn with_initial_cluster(self, members: impl Iterator<Item = Member>) -> Self {
        Self { configured: members.map(|member| (member.id, member)).collect(), ..self }
    }

    /// The records after the last committed entry.
    #[must_use]
    pub(crate) fn latest(&self) -> &Records {
        &self.versions.last().expect("there is always one").1
    }

    /// Whether the initial members are recorded.
    #[must_use]
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.versions.len() > 1
    }

    /// Whether this member was removed.
    #[must_use]
    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Whether a member has been told to force a new cluster.
    pub(crate) fn was_forced(&self) -> bool {
        self.was_forced
    }

    /// All members except `survivor` are lost for good, and it will start with `--force-new-cluster`.
    pub(crate) fn observe_forced_start(&mut self, survivor: NodeId) {
        let lost = Vec::from_iter(self.latest().keys().copied().filter(|id| *id != survivor));
        self.removed.extend(lost);
        (self.survivor, self.was_forced) = (Some(survivor), true);
    }

    /// The configurations that are active somewhere, or may become active.
    pub(crate) fn active_configs(&self) -> impl Iterator<Item = &Configuration> {
        self.committed.last().map(|(_, config)| config).into_iter().chain(self.uncommitted.values().flatten())
    }

    /// Checks the configuration changes in these committed entries. `denied` has the changes that authentication denies, if
    /// they are known.
    ///
    /// # Errors
    /// A configuration is not a valid successor of the previous one, or was not committed by its own voters.
    pub(crate) fn check_commit(&mut self, entries: &[Entry], denied: Option<&BTreeSet<LogIndex>>) -> Verdict {
        for entry in entries {
            if entry.index != self.next {
                continue;
            }
            self.next = entry.index.next();
            match &entry.payload {
                Payload::Config(config) => self.check_configuration((entry.index, entry.term), config)?,
                Payload::Command(command) => {
                    let proposal: Proposal = codec::decode(command.0.clone()).expect("the store can decode it, too");
                    self.apply(entry.index, proposal, denied)?;
                }
                Payload::Empty => {}
            }
        }
        Ok(())
    }

    fn check_configuration(&mut self, (index, term): (LogIndex, Term), config: &Configuration) -> Verdict {
        let wrong = |text: String| Err(Oracle::Membership.violation(format!("index {index}: {config} {text}")));
        let is_alone = |id: &mut NodeId| config.outgoing.is_empty() && config.members().map(|(id, _)| id).eq([*id]);
        if self.survivor.take_if(is_alone).is_some() {
            self.uncommitted.clear();
            self.committed.push((index, config.clone()));
            return Ok(());
        }
        if let Some((before, last)) = self.committed.last()
            && let Some(text) = wrong_step(last, config)
        {
            return wrong(format!("follows {last} of index {before}: {text}"));
        }
        for voters in [&config.voters, &config.outgoing].into_iter().filter(|voters| !voters.is_empty()) {
            let copies = self.durable_copies(voters, index, term);
            // The survivor of a forced start commits the rest of its log by itself.
            if copies <= voters.len() / 2 && self.survivor.is_none() {
                return wrong(format!("is committed, but only {copies} of {} voters have it durably", voters.len()));
            }
        }
        self.joint_changes += u64::from(!config.outgoing.is_empty());
        self.uncommitted = self.uncommitted.split_off(&index.next());
        self.committed.push((index, config.clone()));
        Ok(())
    }

    /// How many of these voters have the entry of this term at `index` on disk.
    fn durable_copies(&self, voters: &BTreeMap<NodeId, Incarnation>, index: LogIndex, term: Term) -> usize {
        let log = |(id, incarnation): (&NodeId, &Incarnation)| self.logs.get(&(*id, *incarnation));
        voters.iter().filter_map(log).filter(|log| log.holds(index, Some(term))).count()
    }

    fn apply(&mut self, index: LogIndex, proposal: Proposal, denied: Option<&BTreeSet<LogIndex>>) -> Verdict {
        let Proposal { provenance, operation: Operation::V3(command), author, .. } = proposal else {
            return Ok(());
        };
        if matches!(command, Command::Auth(_)) && denied.is_none() {
            self.has_auth = true;
        }
        if !matches!(command, Command::Members(_) | Command::Publish(_)) || !self.origins.insert(provenance.into()) {
            return Ok(());
        }
        let mut records = self.latest().clone();
        match command {
            _ if denied.is_some_and(|denied| denied.contains(&index)) => {}
            Command::Members(change) => {
                if let MemberChange::Promote { id, .. } = &change
                    && records.get(id).is_some_and(|member| member.is_learner)
                {
                    self.check_ready(*id)?;
                }
                if let Some(removed) = self.change(&mut records, change, &author) {
                    self.removed.extend(removed);
                }
            }
            Command::Publish(Member { id, name, client_urls, .. }) => {
                if let Some(member) = records.get_mut(&id) {
                    (member.name, member.client_urls) = (name, client_urls);
                }
            }
            _ => {}
        }
        if records != *self.latest() {
            self.versions.push((index, records));
        }
        Ok(())
    }

    /// Changes `records` as etcd does. `None` if etcd refuses the change; otherwise the member that it removes, if any.
    fn change(&self, records: &mut Records, change: MemberChange, author: &Author) -> Option<Option<NodeId>> {
        let voters: Vec<&Member> = records.values().filter(|member| !member.is_learner).collect();
        let started = voters.iter().filter(|member| !member.name.is_empty()).count();
        // (etcd: IsReadyToAddVotingMember and the like.) After the change, the started members must still be a quorum.
        let quorum_of = |count: usize| count / 2 + 1;
        let is_taken = |records: &Records, id: NodeId, urls: &[String]| {
            records.values().any(|other| other.id != id && other.peer_urls.iter().any(|url| urls.contains(url)))
        };
        // A forced start skips the checks of the quorum.
        let is_forced = self.was_forced
            && *author == Author::Member
            && matches!(
                change,
                MemberChange::Remove { strict: false, .. } | MemberChange::Promote { strict: false, .. }
            );
        match change {
            MemberChange::Bootstrap(members) => {
                for member in members {
                    if !self.removed.contains(&member.id) {
                        records.entry(member.id).or_insert(member);
                    }
                }
            }
            MemberChange::Add { member, learners_max, .. } => {
                let is_second = voters.len() == 1 && started == 1;
                if self.strict && !member.is_learner && !is_second && started < quorum_of(voters.len() + 1) {
                    return None;
                }
                let learners = records.len() - voters.len();
                let is_known = self.removed.contains(&member.id) || records.contains_key(&member.id);
                let is_too_many = member.is_learner && learners >= learners_max as usize;
                if is_known || is_taken(records, member.id, &member.peer_urls) || is_too_many {
                    return None;
                }
                records.insert(member.id, member);
            }
            MemberChange::Remove { id, .. } => {
                let member = records.get(&id)?;
                if !member.is_learner {
                    let left = started - usize::from(!member.name.is_empty());
                    if voters.len() == 1 || (self.strict && !is_forced && left < quorum_of(voters.len() - 1)) {
                        return None;
                    }
                }
                records.remove(&id);
                return Some(Some(id));
            }
            MemberChange::Update { id, peer_urls } => {
                if is_taken(records, id, &peer_urls) {
                    return None;
                }
                records.get_mut(&id)?.peer_urls = peer_urls;
            }
            MemberChange::Promote { id, .. } => {
                // The promoted member counts as started.
                if self.strict && !is_forced && started + 1 < quorum_of(voters.len() + 1) {
                    return None;
                }
                records.get_mut(&id).filter(|member| member.is_learner)?.is_learner = false;
            }
        }
        Some(None)
    }

    /// A client requests the promotion of `id`, at a time when every voter has committed at least `commit`.
    pub(crate) fn observe_promotion_request(&mut self, id: NodeId, commit: LogIndex) {
        let first = self.promotions.entry(id).or_insert(commit);
        *first = commit.min(*first);
    }

    /// Checks that a promoted learner had at least 90% of the leader's log (etcd's `isLearnerReady`).
    fn check_ready(&mut self, id: NodeId) -> Verdict {
        let commit = self.promotions.remove(&id).unwrap_or_default();
        let log = self.incarnations.get(&id).and_then(|incarnation| self.logs.get(&(id, *incarnation)));
        let durable = log.map_or(LogIndex(0), DurableLog::last);
        self.promoted += 1;
        if durable.0 * 10 >= commit.0 * 9 {
            return Ok(());
        }
        let text = format!(
            "the learner {id:?} was promoted with {durable} in its log, when all voters had committed {commit}"
        );
        Err(Oracle::Membership.suspicion(text))
    }

    /// Checks a member's configuration and commit index after a Raft step. `log` is its durable log.
    ///
    /// # Errors
    /// Its configuration is neither the one in its log nor, if its log or its snapshot begins later, the one committed by
    /// then; or it leads, and has committed entries that no majority has durably.
    pub(crate) fn check_raft(&mut self, raft: &Raft, log: DurableLog) -> Verdict {
        let (id, incarnation, status) = (raft.identity().member, raft.identity().incarnation, raft.status());
        self.logs.insert((id, incarnation), log);
        self.incarnations.insert(id, incarnation);
        if raft.has_etcds_config() {
            return Ok(()); // This configuration comes from the member records, and is not in the log.
        }
        let (index, config) = (raft.config_index(), &status.config);
        let is_logged = match raft.entry(index) {
            Some(entry) => matches!(&entry.payload, Payload::Config(logged) if logged == config),
            // A configuration leaves the memory only after it has been applied.
            None => self.committed_at(index) == Some(config),
        };
        if index > raft.log_start() && !is_logged {
            let text = format!("{id:?} follows {config} of index {index}, which is not in its log");
            return Err(Oracle::Membership.violation(text));
        }
        let start = raft.log_start();
        if let Some(expected) = self.committed_at(start).filter(|committed| index <= start && *committed != config) {
            let text = format!("{id:?} follows {config} after the snapshot of {start}, where {expected} is committed");
            return Err(Oracle::Membership.violation(text));
        }
        if status.role != Role::Leader {
            return Ok(());
        }
        let unseen = raft.entries_after(LogIndex(self.next.0.saturating_sub(1)).clamp(start, status.commit));
        for entry in unseen.take_while(|entry| entry.index <= status.commit) {
            if let Payload::Config(config) = &entry.payload {
                self.admitted.extend(config.members());
            }
        }
        let now = (status.term, status.commit, raft.config_index());
        let before = self.leaders.insert(id, now);
        let is_own = raft.entry(status.commit).is_some_and(|entry| entry.term == status.term);
        // If the configuration has just changed, either one may have decided.
        let Some((term, commit, config_index)) = before else { return Ok(()) };
        if (term, config_index) != (now.0, now.2) || commit == now.1 || !is_own {
            return Ok(());
        }
        let config = &status.config;
        // A candidate that lacks an entry also lacks every later configuration, so the incoming voters cannot elect it.
        let precedes_change = !config.outgoing.is_empty() && status.commit < config_index;
        let deciding = [&config.voters, &config.outgoing].into_iter().skip(usize::from(precedes_change));
        for voters in deciding.filter(|voters| !voters.is_empty()) {
            let copies = self.durable_copies(voters, status.commit, status.term);
            let is_quorum = copies > voters.len() / 2;
            if !is_quorum {
                let text = format!("{id:?} committed {} with {copies} copies, in term {} of {config}", now.1, now.0);
                return Err(Oracle::Quorum.violation(text).involving([Clue::MemberId(id), Clue::Entry(status.commit)]));
            }
        }
        Ok(())
    }

    /// Checks the configuration at `start`, the new start of the durable log on this machine.
    ///
    /// # Errors
    /// Another configuration is committed there.
    pub(crate) fn check_log_start(&self, machine: usize, start: LogIndex, config: &Configuration) -> Verdict {
        let Some(expected) = self.committed_at(start).filter(|committed| *committed != config) else { return Ok(()) };
        let text =
            format!("the log of {machine} starts after {start} with {config}, not {expected}", machine = Name(machine));
        Err(Oracle::Membership.violation(text))
    }

    /// The committed configuration at an index; `None` if that is the initial one.
    fn committed_at(&self, index: LogIndex) -> Option<&Configuration> {
        self.committed.iter().rev().find(|(at, _)| *at <= index).map(|(_, config)| config)
    }

    /// Checks the readmission of a member that had lost its disk.
    ///
    /// # Errors
    /// No committed configuration names its incarnation.
    pub(crate) fn check_readmission(&self, identity: &Identity) -> Verdict {
        let Identity { member, incarnation, .. } = *identity;
        let applied = self.committed.iter().flat_map(|(_, config)| config.members());
        if applied.chain(self.admitted.iter().copied()).any(|named| named == (member, incarnation)) {
            return Ok(());
        }
        Err(Oracle::Membership.violation(format!("{member:?} counts again before its readmission is committed")))
    }

    /// A configuration is in a member's log.
    pub(crate) fn observe_configuration(&mut self, index: LogIndex, config: &Configuration) {
        if self.committed.last().is_none_or(|(committed, _)| index > *committed) {
            let known = self.uncommitted.entry(index).or_default();
            if !known.contains(config) {
                known.push(config.clone());
            }
        }
    }

    /// Checks that a member may campaign, if its new Raft status shows that it does.
    ///
    /// # Errors
    /// It campaigns although it is a learner, or although it was removed and a majority has known that for long.
    pub(crate) fn check_candidate(&mut self, now: Nanos, id: NodeId, status: &Status) -> Verdict {
        if status.role != Role::Candidate && status.role != Role::Leader {
            return Ok(());
        }
        let config = &status.config;
        let is_voter = config.voters.contains_key(&id) || config.outgoing.contains_key(&id);
        let is_learner = config.learners.contains_key(&id) && !is_voter;
        if is_learner {
            let text = format!("{id:?} is {:?} in term {}, and is a learner in {config}", status.role, status.term);
            return Err(Oracle::Membership.violation(text));
        }
        if !self.removed.contains(&id) || status.role == Role::Leader {
            return Ok(());
        }
        let may_vote = |other: &NodeId| self.known_removals.get(&(*other, id)).is_none_or(|since| now < since + LATE);
        let votes_max = config.voters.keys().filter(|other| **other == id || may_vote(other)).count();
        if votes_max > config.voters.len() / 2 {
            return Ok(());
        }
        let text = format!(
            "{id:?} was removed long ago, but began term {}: {votes_max} of {config} may vote for it",
            status.term
        );
        Err(Oracle::Membership.suspicion(text))
    }

    /// Checks that `id` is right to ignore `peer` as a removed member.
    ///
    /// # Errors
    /// `peer` was not removed.
    pub(crate) fn check_peer_removal(&mut self, now: Nanos, id: NodeId, peer: NodeId) -> Verdict {
        self.known_removals.entry((id, peer)).or_insert(now);
        self.check_removed(peer, "is ignored by others")
    }

    /// Checks that `id` was removed. `what` describes how it was treated as removed.
    ///
    /// # Errors
    /// It was not removed.
    pub(crate) fn check_removed(&self, id: NodeId, what: &str) -> Verdict {
        match self.removed.contains(&id) {
            true => Ok(()),
            false => Err(Oracle::Membership.violation(format!("{id:?} {what}, but was not removed"))),
        }
    }

    /// A member has lost its disk.
    pub(crate) fn observe_lost_disk(&mut self, id: NodeId) {
        self.known_removals.retain(|(observer, _), _| *observer != id);
        self.incarnations.remove(&id);
        self.promotions.insert(id, LogIndex(0));
    }

    /// Checks the records that a member has published at index `applied`.
    ///
    /// # Errors
    /// They do not follow from the log.
    pub(crate) fn check_published(&self, machine: usize, applied: LogIndex, members: &Members) -> Verdict {
        let (index, expected) =
            self.versions.iter().rev().find(|(index, _)| *index <= applied).expect("version 0 is at index 0");
        let is_expected = self.has_auth || members.iter().eq(expected.values());
        if is_expected {
            return Ok(());
        }
        let published: Vec<_> = members.iter().collect();
        let text =
            format!("{machine} has {published:?} at {applied}, {expected:?} since {index}", machine = Name(machine));
        Err(Oracle::Membership.violation(text))
    }

    /// Returns the oldest version that a linearizable request may see if it is sent now. Pass it to
    /// [`Membership::check_reply`].
    #[must_use]
    pub(crate) fn floor(&self) -> usize {
        self.floor
    }

    /// Checks the response to a request that was sent when [`Membership::floor`] returned `floor`.
    ///
    /// # Errors
    /// The member list never existed, or was already outdated when the request was sent.
    pub(crate) fn check_reply(&mut self, reply: &MemberReply<'_>, floor: usize) -> Verdict {
        let (list, floor) = match reply {
            MemberReply::List(list, true) | MemberReply::Changed(list) => (list, floor),
            MemberReply::List(list, false) => (list, 0),
        };
        let is_equal = |records: &Records| records.len() == list.len() && records.values().zip(*list).all(is_same);
        let is_list = matches!(reply, MemberReply::List(..));
        let found = (floor..self.versions.len()).find(|version| match version {
            0 if is_list => is_equal(&self.configured),
            _ => is_equal(&self.versions[*version].1),
        });
        match (found, reply) {
            _ if self.has_auth => Ok(()),
            (Some(_), MemberReply::List(_, false)) => Ok(()),
            (Some(version), _) => {
                self.floor = self.floor.max(version);
                Ok(())
            }
            (None, _) => {
                let text = format!(
                    "a client got the members {list:?}, which match no state since version {floor} of index {}",
                    self.versions[floor].0
                );
                Err(Oracle::Membership.violation(text))
            }
        }
    }

    /// Whether `test` has held at any time since [`Membership::floor`] was `floor`.
    pub(crate) fn was_ever(&self, floor: usize, test: impl Fn(&Records) -> bool) -> bool {
        self.has_auth || self.versions[floor..].iter().any(|(_, records)| test(records))
    }
}

fn is_same((ours, theirs): (&Member, &pb::Member)) -> bool {
    (ours.id.0, &ours.name, ours.is_learner) == (theirs.id, &theirs.name, theirs.is_learner)
        && (&ours.peer_urls, &ours.client_urls) == (&theirs.peer_ur_ls, &theirs.client_ur_ls)
}

/// Returns the rule that `next` breaks as the successor of `last`, if any (Raft §6).
fn wrong_step(last: &Configuration, next: &Configuration) -> Option<&'static str> {
    if !last.outgoing.is_empty() {
        let left = Configuration { outgoing: BTreeMap::new(), ..last.clone() };
        return (*next != left).then_some("a joint configuration must be followed by its incoming voters alone");
    }
    if next.outgoing.is_empty() {
        let has_same_voters = next.voters.keys().eq(last.voters.keys());
        if !has_same_voters {
            return Some("voters may change only through a joint configuration");
        }
        let is_readmitted =
            |(id, incarnation): &(&NodeId, &Incarnation)| last.voters.get(id).is_some_and(|old| old != *incarnation);
        let readmitted = next.voters.iter().filter(is_readmitted).count();
        return (readmitted > 1).then_some("only one member may be readmitted at a time");
    }
    if next.outgoing != last.voters {
        return Some("the outgoing voters of a joint configuration must be the previous voters");
    }
    let is_unknown = |(id, incarnation): (&NodeId, &Incarnation)| {
        let known = last.voters.get(id).or_else(|| last.learners.get(id));
        known != Some(incarnation) || incarnation.0 == 0
    };
    next.voters.iter().any(is_unknown).then_some("a new voter must have been a learner with the same incarnation")
}

#[cfg(test)]
mod tests {
    use quorate_core::entry::RecoveryState;

    use super::*;

    fn incarnations(ids: &[u64]) -> BTreeMap<NodeId, Incarnation> {
        ids.iter().map(|id| (NodeId(*id), Incarnation(*id))).collect()
    }

    fn config(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> Configuration {
        let (voters, outgoing, learners) = (incarnations(voters), incarnations(outgoing), incarnations(learners));
        Configuration { voters, outgoing, learners }
    }

    #[test]
    fn a_configuration_changes_step_by_step() {
        let learns = config(&[1, 2, 3], &[], &[4]);
        let joint = config(&[1, 2, 4], &[1, 2, 3], &[]);
        let left = config(&[1, 2, 4], &[], &[]);
        let fine = [(config(&[1, 2, 3], &[], &[]), learns.clone()), (learns.clone(), joint.clone())];
        for (last, next) in fine.into_iter().chain([(joint.clone(), left.clone())]) {
            assert_eq!(wrong_step(&last, &next), None, "{last} {next}");
        }
        let wrong = [
            (learns.clone(), left.clone(), "voters may change only through"),
            (config(&[1, 2, 3], &[], &[]), joint.clone(), "a new voter must have been a learner"),
            (joint.clone(), config(&[1, 4], &[1, 2, 4], &[]), "a joint configuration must be followed"),
            (learns, config(&[1, 2, 4], &[1, 2], &[]), "the outgoing voters of"),
        ];
        for (last, next, text) in wrong {
            assert!(wrong_step(&last, &next).is_some_and(|found| found.starts_with(text)), "{last} {next}");
        }
        let mut renamed = left.clone();
        renamed.voters.insert(NodeId(2), Incarnation(22));
        assert_eq!(wrong_step(&left, &renamed), None);
        renamed.voters.insert(NodeId(1), Incarnation(11));
        assert!(wrong_step(&left, &renamed).is_some());
    }

    #[test]
    fn a_configuration_is_committed_by_the_voters_it_names() {
        let mut membership = Membership::new(None);
        for (id, index) in [(1, 5), (2, 5), (3, 4)] {
            membership.logs.insert((NodeId(id), Incarnation(id)), DurableLog::of(Term(1), LogIndex(index)));
        }
        let entry = |config| Entry { term: Term(1), index: LogIndex(5), payload: Payload::Config(config) };
        let mut committed = |config| {
            membership.next = LogIndex(5);
            membership.committed.clear();
            membership.check_commit(&[entry(config)], None)
        };
        committed(config(&[1, 2, 3], &[], &[])).unwrap();
        committed(config(&[1, 2], &[1, 2, 3], &[])).unwrap();
        assert_eq!(committed(config(&[1, 3], &[1, 2, 3], &[])).unwrap_err().oracle, "membership");
        assert!(committed(config(&[1, 2, 3, 4, 5], &[1, 2], &[])).is_err());
    }

    #[test]
    fn published_records_must_follow_from_the_log() {
        let mut membership = Membership::new(None);
        membership.check_published(0, LogIndex(9), &Members::default()).unwrap();
        let (id, name, peer_urls) = (NodeId(1), String::new(), vec![]);
        let member = Member { id, name, peer_urls, client_urls: vec![], is_learner: false };
        membership.versions.push((LogIndex(2), [(id, member)].into()));
        membership.check_published(0, LogIndex(1), &Members::default()).unwrap();
        assert!(membership.check_published(0, LogIndex(2), &Members::default()).is_err());
    }

    #[test]
    fn a_learner_must_not_campaign() {
        let status = |id, role| Status {
            term: Term(2),
            role,
            leader: None,
            recovery_state: RecoveryState::Normal,
            commit: LogIndex(9),
            last: LogIndex(9),
            config: config(&[1, 2, 3], &[], &[id]),
        };
        let mut membership = Membership::new(None);
        membership.check_candidate(0, NodeId(4), &status(4, Role::Follower)).unwrap();
        membership.check_candidate(0, NodeId(3), &status(4, Role::Candidate)).unwrap();
        assert!(membership.check_candidate(0, NodeId(4), &status(4, Role::Candidate)).is_err());
    }

    #[test]
    fn a_linearizable_list_is_not_older_than_its_request() {
        let mut membership = Membership::new(None);
        let record = |name: &str| {
            let (id, name, peer_urls) = (NodeId(1), name.to_owned(), vec!["http://m0:1".to_owned()]);
            Member { id, name, peer_urls, client_urls: vec![], is_learner: false }
        };
        membership.versions.push((LogIndex(2), [(NodeId(1), record(""))].into()));
        membership.versions.push((LogIndex(3), [(NodeId(1), record("m0"))].into()));
        let list = |name: &str| {
            let peer_ur_ls = vec!["http://m0:1".to_owned()];
            vec![pb::Member { id: 1, name: name.into(), peer_ur_ls, ..pb::Member::default() }]
        };
        let (old, new) = (list(""), list("m0"));
        membership.check_reply(&MemberReply::List(&old, true), 0).unwrap();
        membership.check_reply(&MemberReply::List(&new, true), 0).unwrap();
        let floor = membership.floor();
        assert!(membership.check_reply(&MemberReply::List(&old, true), floor).is_err());
        membership.check_reply(&MemberReply::List(&old, false), floor).unwrap();
        assert!(membership.check_reply(&MemberReply::List(&list("x"), false), floor).is_err());
    }
}
