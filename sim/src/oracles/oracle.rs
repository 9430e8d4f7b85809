//! The name and the promise of every oracle, and the files that check it.

use std::fmt;

use super::Violation;

/// Defines [`Oracle`] from a list of variants, each with its promise, its name and the files that report its violations.
macro_rules! oracles {
    ($($(#[doc = $promise:literal])+ $variant:ident = $name:literal in [$($file:literal),* $(,)?],)+) => {
        /// A promise of the cluster that the simulator checks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Oracle {
            $($(#[doc = $promise])+ $variant,)+
        }

        impl Oracle {
            /// All oracles.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the name that reports and [`Violation::oracle`] use.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns the promise, in a few sentences.
            #[must_use]
            pub fn promise(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($promise),+).trim(),)+
                }
            }

            #[cfg(test)]
            fn files(self) -> &'static [&'static str] {
                match self {
                    $(Self::$variant => &[$($file),*],)+
                }
            }
        }
    };
}

oracles! {
    /// A term has at most one leader.
    Leader = "leader" in ["migration/oracles/log.rs", "oracles/consensus.rs"],
    /// A leader has the votes of a quorum in its own term.
    Votes = "votes" in ["migration/oracles/log.rs", "oracles/votes.rs"],
    /// Members that talk to each other agree on the term.
    Terms = "terms" in ["oracles/terms.rs"],
    /// The committed entry at an index is the same for all members, forever.
    Committed = "committed" in ["migration/oracles/log.rs", "oracles/consensus.rs"],
    /// A leader's log has all entries that were committed in earlier terms.
    Completeness = "completeness" in ["migration/oracles/log.rs", "oracles/consensus.rs"],
    /// The disk has everything that a member considers durable.
    Durable = "durable" in ["oracles/consensus.rs"],
    /// A follower durably has the entries up to the leader's match index.
    Matched = "matched" in ["oracles/consensus.rs"],
    /// A leader credits a follower only with entries that the follower has acknowledged in its term, and sends it the
    /// entries that it lacks.
    Replication = "replication" in ["modes/liveness/slow_links.rs", "oracles/replication.rs"],
    /// A majority of the voters has durably stored each entry that a leader commits.
    Quorum = "quorum" in ["oracles/membership.rs"],
    /// A member applies each entry once and in order.
    Apply = "apply" in ["oracles/consensus.rs"],
    /// All members have the same state after the same index, and only a diverged member is reported as diverged.
    State = "state" in [
        "host/peers.rs",
        "migration/oracles/state.rs",
        "oracles/consensus.rs",
        "oracles/divergence.rs",
    ],
    /// A leader that does not hear from a quorum steps down.
    Leadership = "leadership" in ["oracles/leadership.rs"],
    /// The answer to a request to transfer leadership is true.
    Transfer = "transfer" in ["oracles/transfer.rs"],
    /// A linearizable read is never stale. It is confirmed only by messages that a majority sent after the read arrived.
    Reads = "reads" in ["oracles/audit.rs", "oracles/reads.rs"],
    /// Records and configurations follow from the log; removed members have no influence.
    Membership = "membership" in ["actors/admins.rs", "migration/oracles/switch.rs", "oracles/membership.rs"],
    /// No member takes a copy of another member for the original.
    Address = "address" in ["final_phase/moves.rs"],
    /// A process starts or joins if its flags and its peers allow that. It takes no other member's place, and forces no new
    /// cluster while the other members run.
    Start = "start" in ["oracles/start.rs"],
    /// The feature level only rises, and only to a level that all members support. Above the baseline, it rises only in a
    /// new cluster or on request.
    Level = "level" in ["host/start.rs", "oracles/level.rs"],
    /// Results, revisions, alarms and users are those that follow from the log.
    Reference = "reference" in ["oracles/reference.rs"],
    /// A member stores the rows that its state needs, and no others.
    Rows = "rows" in ["oracles/reference/rows.rs"],
    /// A member's rows load as the state that it has.
    Reload = "reload" in ["oracles/reload.rs"],
    /// Each copy that a member keeps of its state, such as its table of lease timers, equals its source.
    Copies = "copies" in ["oracles/copies.rs"],
    /// Automatic compaction keeps the configured history, and never lowers the compacted revision.
    Compaction = "compaction" in ["oracles/reference/settings.rs"],
    /// No acknowledged write is lost. Responses are strictly serializable, and each revision is created once.
    History = "history" in [
        "migration/oracles.rs",
        "oracles/failover.rs",
        "oracles/history.rs",
        "oracles/incremental_check.rs",
    ],
    /// Invalid requests are refused, and only those are refused as invalid.
    Validation = "validation" in ["oracles/validation.rs"],
    /// An answer names the cluster, its member and the term.
    Header = "header" in ["oracles/header.rs"],
    /// Requests are authorized by users and roles and limited by quota and alarms; hashes agree.
    Audit = "audit" in ["oracles/audit.rs"],
    /// The NOSPACE alarm is raised only if there is no space, and writes and backups do not fill a small disk.
    Space = "space" in ["oracles/space.rs", "oracles/disk_space.rs", "host/disk_space.rs"],
    /// A lease lives for its TTL, expires if it is not renewed, and cannot be renewed after it was revoked.
    /// A keep-alive that reaches the leader in time keeps its lease, and load alone does not delay its answer.
    Lease = "lease" in [
        "actors/quiet_clients.rs",
        "final_phase/drills/overload.rs",
        "oracles/failover.rs",
        "oracles/lease.rs",
        "oracles/lease/in_time.rs",
        "oracles/lease/time_to_live.rs",
        "oracles/reference.rs",
        "oracles/reference/lifetimes.rs",
    ],
    /// Watchers receive the events that happened.
    Watch = "watch" in [
        "actors/control_plane.rs",
        "actors/external_watches.rs",
        "actors/failover_clients/watch.rs",
        "actors/lock_clients.rs",
        "actors/quiet_clients/watcher.rs",
        "actors/watch_clients.rs",
        "oracles/failover.rs",
        "oracles/watch.rs",
    ],
    /// Watchers that request it get progress notifications while nothing changes.
    Progress = "progress" in [
        "actors/control_plane.rs",
        "actors/external_watches.rs",
        "actors/failover_clients.rs",
        "actors/quiet_clients.rs",
        "actors/watch_clients.rs",
        "oracles/failover.rs",
    ],
    /// A lock has one holder, and an election one leader; all waiters get their turn.
    Lock = "lock" in [
        "actors/lock_clients.rs",
        "actors/service_clients.rs",
        "actors/service_clients/contender.rs",
        "actors/service_clients/observer.rs",
        "oracles/lock.rs",
    ],
    /// The cache of a controller equals the store, and keeps up with it.
    Cache = "cache" in ["actors/control_plane.rs", "oracles/cache.rs"],
    /// A gRPC proxy answers its clients' watch requests in order, keeps their streams open, and serves only valid
    /// replies from its cache.
    Proxy = "proxy" in ["oracles/proxy.rs"],
    /// A diverged member is detected in time, stops serving and is excluded by an alarm, one at a time; a member that
    /// lost its state does not serve, and leads only if no other can.
    Exclusion = "exclusion" in ["host/peers.rs", "oracles/divergence.rs", "oracles/lost_state.rs"],
    /// A member restarts, distinguishes a damaged log from an intact one, keeps its log as long as its votes count,
    /// and stays out of the cluster if its log belongs to a former cluster.
    Recovery = "recovery" in [
        "final_phase/old_images.rs",
        "host/actions.rs",
        "host/start.rs",
        "host/turns.rs",
        "migration/forced.rs",
        "migration/machine.rs",
        "nemesis/former_member.rs",
        "oracles/lost_state.rs",
        "oracles/storage.rs",
        "modes/disasters.rs",
    ],
    /// A member never serves an older state than it has served before, across restarts and lost disks.
    Served = "served" in ["oracles/restart.rs"],
    /// A member reports ready only once its name and client URLs are published.
    Published = "published" in ["oracles/restart.rs"],
    /// A member accepts the token of every login that was sent after its start.
    Session = "session" in ["oracles/restart.rs"],
    /// A stopping member hands its leadership over first, and finishes the calls that it has accepted.
    Stop = "stop" in ["host/gate.rs"],
    /// A member whose disk hangs turns its clients away if, and only if, the other voters have a healthy quorum.
    Stall = "stall" in ["oracles/stall.rs"],
    /// A rolling restart of a healthy cluster fails no call, and no member reports a missing leader.
    Rolling = "rolling" in ["final_phase/rolling_restart.rs"],
    /// A member can store its applied state, and keeps the one that its durable log continues.
    Backend = "backend" in ["host/start.rs", "host/turns.rs", "migration/forced.rs", "oracles/storage.rs"],
    /// A member can decode every frame that another member sends.
    Codec = "codec" in ["host/actions.rs"],
    /// A healed majority makes progress in bounded time, whatever is wrong with the other members. After all are
    /// healed, everything works in bounded time.
    Liveness = "liveness" in [
        "final_phase.rs",
        "final_phase/outage.rs",
        "final_phase/overdue.rs",
        "modes/liveness/bench.rs", "modes/liveness/black_hole.rs", "modes/liveness/dead_connections.rs",
        "modes/liveness/experiments.rs", "modes/liveness/lasting_faults.rs",
        "modes/liveness/placement.rs", "modes/liveness/services.rs", "modes/liveness/small_disk.rs",
        "migration/operator.rs",
        "migration/operator/drills.rs",
        "migration/operator/stalemate.rs",
        "migration/operator/trials.rs",
        "oracles/liveness.rs",
    ],
    /// On a healed cluster every kind of call succeeds and has its effect, while a client writes.
    Availability = "availability" in ["final_phase/drills/calls.rs"],
    /// A follower that needs a snapshot, and a watcher that is behind, catch up while a client writes.
    /// Huge requests and stalled syncs cause no election.
    Load = "load" in [
        "final_phase/drills.rs",
        "final_phase/drills/overload.rs",
        "final_phase/drills/snapshot.rs",
        "modes/liveness/bench.rs",
        "modes/liveness/failing_calls.rs",
        "oracles/repeated_snapshots.rs",
    ],
    /// A leader that serves later requests does not let an earlier request time out.
    Starvation = "starvation" in ["oracles/starvation.rs"],
    /// A member keeps neither requests that have timed out nor old versions of its rows.
    Memory = "memory" in ["modes/liveness/small_memory.rs", "oracles/memory.rs"],
    /// While no client writes, a member that follows the leader answers a read within an election timeout, even after
    /// a restart.
    Idle = "idle" in ["final_phase/idle_reads.rs"],
    /// No part of the cluster is busy forever.
    Livelock = "livelock" in ["simulation.rs"],
    /// No assertion fails, including the expensive ones in `check_deep` that a server skips.
    Assertion = "assertion" in ["oracles/panics.rs"],
    /// A member that reports ready is a voter, unless it is a learner or has waited several seconds for its vote.
    Voting = "voting" in ["oracles/restart.rs"],
    /// In a migration from etcd, the switch is final, etcd is refused only after it, and a forbidden one does not happen.
    Switch = "switch" in ["migration/oracles.rs", "migration/oracles/log.rs", "migration/oracles/switch.rs"],
    /// In a migration, a member stores the translation of etcd's entries. It stops serving if, and only if, it cannot
    /// translate an entry or its state differs.
    Translation = "translation" in ["migration/oracles.rs"],
    /// In a migration, a member passes on only entries that the leader of their term could have sent.
    Relay = "relay" in ["migration/oracles/log.rs"],
    /// In a migration, nothing makes an etcd panic or raises an alarm in it.
    Harm = "harm" in [
        "migration/etcd.rs",
        "migration/forced.rs",
        "migration/operator/trials.rs",
        "migration/oracles/log.rs",
        "migration/quorate.rs",
    ],
    /// Before the switch of a migration, the operator can return to a cluster of etcd alone.
    WayBack = "way-back" in ["migration/operator.rs"],
    /// In the v2 API, writes and quorum reads are linearizable, watches are complete, and nodes expire, but not early.
    V2 = "v2" in ["oracles/v2.rs"],
    /// A member's backup holds the state that follows from the log, and restores to that state.
    Backup = "backup" in ["modes/disasters.rs"],
    /// A component that runs alone agrees with its model, and keeps its promises.
    Standalone = "standalone" in ["components.rs"],
    /// Each step of a member follows the rules of Raft and of Quorate's own protocols.
    Rules = "rules" in ["oracles/rules.rs"],
    /// Each state that an archive advertises restores correctly, and the archive catches up after faults.
    Archive = "archive" in ["oracles/archive.rs"],
    /// The test of an application returns within its limit of simulated time.
    TimeLimit = "time limit" in ["api/chaos/trial.rs", "api/chaos/watchdog.rs"],
    /// The test of an application does not return before its faults have begun.
    Usage = "usage" in ["api/chaos/trial.rs"],
    /// The longest time without an acknowledged write is as short as the scenario expects.
    WritePause = "write-pause" in ["oracles/figures.rs"],
    /// The median time of an acknowledged write is as short as the scenario expects.
    WriteLatency = "write-latency" in ["oracles/figures.rs"],
    /// No more of the writer's puts fail than the scenario expects.
    FailedCalls = "failed-calls" in ["oracles/figures.rs"],
    /// The holders lose no more leases than the scenario expects.
    LostLeases = "lost-leases" in ["oracles/figures.rs"],
    /// No more leaders are elected than the scenario expects.
    LeaderChanges = "leader-changes" in ["oracles/figures.rs"],
    /// Two runs of a seed have the same trace.
    Determinism = "determinism" in ["cli/determinism.rs"],
    /// In every small run, clients see one linearizable history, and all members serve soon after the last fault.
    SmallRuns = "small-runs" in ["components/explore.rs"],
    /// After the faults and the load, a member keeps no hold, waiter, reservation, refusal or back-off.
    Rest = "rest" in ["oracles/rest.rs"],
    /// The replies to a restore agree with the log, an abandoned restore ends, and a cluster that awaits a restore serves no
    /// data.
    Restore = "restore" in [
        "actors/restorer/backup.rs",
        "oracles/reference/restores.rs",
        "oracles/restore.rs",
        "simulation/lost_cluster.rs",
    ],
    /// Members finish the steps that they have begun by themselves, without a write, an election or a restart.
    Retries = "retries" in ["oracles/retries.rs"],
}

impl Oracle {
    /// Returns a [contradiction](super::Class::Contradiction) of this oracle's promise. `text` describes what happened.
    #[must_use]
    pub fn violation(self, text: impl Into<String>) -> Violation {
        Violation::new(self.name(), text)
    }
}

impl fmt::Display for Oracle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fs;
    use std::path::Path;

    use super::*;

    /// The name of each variant, with the files that report its violations.
    type Files = BTreeMap<String, BTreeSet<String>>;

    fn scan(directory: &Path, source: &Path, found: &mut Files) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && path != source.join("tests") {
                scan(&path, source, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let code: String = text.split("#[cfg(test)]\nmod tests {").next().unwrap().split_whitespace().collect();
                let file = path.strip_prefix(source).unwrap().to_str().unwrap();
                assert!(file == "oracles/oracle.rs" || !code.contains("Violation::new("), "{file} bypasses `Oracle`");
                let calls = [".violation(", ".suspicion("].into_iter().flat_map(|call| code.match_indices(call));
                for (at, _) in
                    calls.filter(|(at, it)| file != "oracles/class.rs" && !code[at + it.len()..].starts_with(')'))
                {
                    let (_, variant) = code[..at].rsplit_once("Oracle::").expect("a variant comes first");
                    found.entry(variant.into()).or_default().insert(file.into());
                }
            }
        }
    }

    #[test]
    fn the_table_lists_all_oracles_and_where_they_are_checked() {
        let files = |oracle: &Oracle| oracle.files().iter().map(|file| (*file).to_owned()).collect();
        let running = Oracle::ALL.iter().filter(|oracle| !oracle.files().is_empty());
        let table: Files = running.map(|oracle| (format!("{oracle:?}"), files(oracle))).collect();
        let (source, mut found) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), Files::new());
        scan(&source, &source, &mut found);
        assert_eq!(table, found);
    }

    #[test]
    fn a_violation_names_its_oracle() {
        for oracle in Oracle::ALL {
            assert_eq!(oracle.violation("").kind(), Some(*oracle));
        }
        assert_eq!(Violation::new("of another program", "").kind(), None);
    }
}
