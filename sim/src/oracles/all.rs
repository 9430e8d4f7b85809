//! The list of all oracles that keep state, and the events that several of them observe.

use quorate_core::{NodeId, Revision};
use quorate_jepsen::history::Operation;
use quorate_jepsen::witness::{Watermarks, Witness};

use super::archive::ArchiveOracle;
use super::audit::Audit;
use super::catch_up::CatchUps;
use super::class::Suspicions;
use super::consensus::Consensus;
use super::copies::Copies;
use super::decided::Decided;
use super::disk_space::DiskSpace;
use super::divergence::Divergence;
use super::failover::Failover;
use super::history::ClientHistory;
use super::incremental_check::{CheckedPrefix, IN_TRANSIT_MAX};
use super::leadership::Leadership;
use super::lease::Leases;
use super::level::Level;
use super::lock::Locks;
use super::lost_state::StatelessLeader;
use super::membership::Membership;
use super::reads::Reads;
use super::reference::Reference;
use super::repeated_snapshots::RepeatedSnapshots;
use super::replication::Replication;
use super::rest::Rest;
use super::restart::Restarts;
use super::retries::Retries;
use super::rules::Rules;
use super::space::Space;
use super::stall::Stalls;
use super::starvation::Starvation;
use super::storage::DeepChecks;
use super::terms::Terms;
use super::v2::V2;
use super::votes::Votes;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::member::initial_member;
use crate::env::situations::Situation;
use crate::plan::addresses::initial_member_id;
use crate::plan::swarm::Setup;

/// All oracles that keep state. To add one, give it a field here, and call it where its events happen.
pub(crate) struct Oracles {
    /// `None` if the members do not archive.
    pub(crate) archive: Option<ArchiveOracle>,
    pub(crate) audit: Audit,
    pub(crate) catch_ups: CatchUps,
    pub(crate) checked: CheckedPrefix,
    pub(crate) consensus: Consensus,
    pub(crate) copies: Copies,
    pub(crate) deep_checks: DeepChecks,
    pub(crate) decided: Decided,
    pub(crate) disk_space: DiskSpace,
    pub(crate) divergence: Divergence,
    pub(crate) failover: Failover,
    /// Whether the operator has a backup to restore.
    pub(crate) has_backup: bool,
    pub(crate) history: ClientHistory,
    pub(crate) leadership: Leadership,
    pub(crate) leases: Leases,
    pub(crate) level: Level,
    pub(crate) locks: Locks,
    pub(crate) membership: Membership,
    /// `None` if the membership changes during the run.
    pub(crate) reads: Option<Reads>,
    /// `None` if the run does not use the reference model.
    pub(crate) reference: Option<Reference>,
    pub(crate) replication: Replication,
    pub(crate) repeated_snapshots: RepeatedSnapshots,
    pub(crate) rest: Rest,
    pub(crate) restarts: Restarts,
    pub(super) retries: Retries,
    pub(crate) rules: Rules,
    pub(crate) space: Space,
    pub(crate) stalls: Stalls,
    pub(crate) starvation: Starvation,
    pub(crate) stateless_leader: StatelessLeader,
    pub(crate) suspicions: Suspicions,
    pub(crate) terms: Terms,
    pub(crate) votes: Votes,
}

impl Oracles {
    pub(crate) fn new(setup: &Setup) -> Self {
        let (knobs, policies) = (&setup.knobs, setup.policies);
        let uses_reference = setup.uses_reference();
        Self {
            archive: None,
            audit: Audit::new(uses_reference, policies.quota_bytes, policies.session_ttl),
            catch_ups: CatchUps::new(setup.machines()),
            checked: CheckedPrefix::default(),
            consensus: Consensus::default(),
            copies: Copies::new(setup.machines()),
            deep_checks: DeepChecks::new(setup.machines()),
            decided: Decided::default(),
            disk_space: DiskSpace::default(),
            divergence: Divergence::default(),
            failover: Failover::default(),
            has_backup: false,
            history: ClientHistory::new(),
            leadership: Leadership::new(knobs.election, knobs.heartbeat),
            leases: Leases::new(knobs.election),
            level: Level::new((0..setup.members).map(initial_member_id)),
            locks: Locks::default(),
            membership: Membership::new(setup.churn).with_initial_cluster((0..setup.members).map(initial_member)),
            reads: setup.churn.is_none().then(|| Reads::new(setup.members)),
            reference: uses_reference.then(|| {
                Reference::new(policies.auto_compaction, policies.auth)
                    .with_quota(policies.quota_bytes)
                    .measuring_prefixes(policies.prefix_quotas)
                    .replacing_lost_cluster(setup.awaits_restore)
            }),
            replication: Replication::new(knobs.heartbeat),
            repeated_snapshots: RepeatedSnapshots::default(),
            rest: Rest::default(),
            restarts: Restarts::default(),
            retries: Retries::default(),
            rules: Rules::default(),
            space: Space::new(policies.quota_bytes),
            stalls: Stalls::default(),
            starvation: Starvation::new(knobs.heartbeat),
            stateless_leader: StatelessLeader::default(),
            suspicions: Suspicions::default(),
            terms: Terms::default(),
            votes: Votes::default(),
        }
    }

    /// Returns the oracle of the v2 API, which is a part of the reference.
    pub(crate) fn v2(&mut self) -> &mut V2 {
        &mut self.reference.as_mut().expect("a run with v2 clients has a reference").v2
    }

    /// Notifies the oracles that member `id` has started on machine `member`.
    pub(crate) fn observe_start(&mut self, env: &Env, now: Nanos, member: usize, id: NodeId) {
        self.restarts.observe_start(now, id, self.consensus.last_committed());
        self.observe_own_record(env, member);
        self.audit.observe_start(member);
        self.copies.observe_start(member);
        self.leadership.observe_start(member);
        self.stalls.observe_start(member);
        self.starvation.observe_start(member);
        self.terms.observe_start(member);
        self.rules.observe_start(member);
        self.leases.observe_start(now, member);
        if let Some(reference) = &self.reference {
            self.space.observe_start(member, reference.last_committed());
        }
    }

    /// Drops the part of the history that `witness` explains and that no later event can refer to. `awaited` is the
    /// oldest revision that a client still waits for. Returns whether the history was pruned.
    pub(crate) fn prune_history(
        &mut self,
        env: &mut Env,
        now: Nanos,
        witness: Witness,
        awaited: Option<Revision>,
    ) -> bool {
        let (index, compacted) = self.checked.advance_horizon(env, &self.consensus, now);
        let oldest = self.leases.awaited_revisions().chain(awaited).fold(compacted, Revision::min);
        let lost = self.decided.advance(now, self.history.newest_revision);
        // The oracles see neither the logs of etcd's members, nor which entries a power cut without syncs has lost.
        let sees_logs = !env.setup.is_migration() && !env.setup.skips_fsync();
        let is_lost = |operation: &Operation| sees_logs && lost.contains(operation);
        let is_over = |lease, before| self.leases.has_ended_before(lease, before);
        let watermarks = Watermarks { oldest_revision: oldest, is_lost: &is_lost, is_lease_over: &is_over };
        if !self.checked.checkpoint(&mut self.history.recorded, witness, &watermarks) {
            return false;
        }
        self.leases.prune(now.saturating_sub(LEASE_MEMORY));
        self.consensus.prune(index);
        self.audit.prune(now.saturating_sub(IN_TRANSIT_MAX));
        self.divergence.prune(index);
        if let Some(reference) = &mut self.reference {
            reference.prune(index.min(self.space.prune(now.saturating_sub(LEASE_MEMORY))));
            reference.prune_v2(if sees_logs { lost.before } else { 0 });
        }
        true
    }

    /// Copies the oracles' own counters into the totals of the run.
    pub(crate) fn collect_totals(&self, env: &mut Env) {
        env.totals.simulated_nanos = env.events.now();
        env.totals.leader_changes = self.consensus.terms_led().saturating_sub(1) as u64;
        env.totals.leases_expired = self.leases.expired;
        env.situations.note_if(self.space.disk_refusals > 0, Situation::DiskRefusal);
        env.totals.audit = self.audit.counters;
        if let Some(reference) = &self.reference {
            (env.totals.commands_compared, env.totals.alarms_raised) = (reference.compared, reference.raised);
        }
        env.totals.levels_raised = self.level.times_raised();
        env.totals.joint_changes = self.membership.joint_changes;
    }
}

/// How long the oracles remember ended leases and requests for space, because members that were down may still
/// report them.
const LEASE_MEMORY: Nanos = 600 * SECOND;
