//! Oracles: what must hold whatever happens. Each file checks promises of the whole cluster.
//!
//! The world calls their methods whenever something happens. `observe_*` records a fact, `check_*` also compares it
//! with the promises and returns a [`Violation`] if one is broken. What only the world can see is checked there.
//! Mutants in each oracle show that it does not miss violations: `oracles/blindness.rs`, `tests/blindness.rs`.
//!
//! | oracle | promise | checked in |
//! |---|---|---|
//! | `leader` | a term has at most one leader | `oracles/consensus.rs` |
//! | `votes` | a leader has the votes of a quorum in its own term | `oracles/votes.rs` |
//! | `terms` | members that talk to each other agree on the term | `oracles/terms.rs` |
//! | `committed` | the committed entry at an index is the same for all members, for ever | `oracles/consensus.rs` |
//! | `completeness` | a leader's log has all entries that were committed in earlier terms | `oracles/consensus.rs` |
//! | `durable` | the disk has what a member takes for durable | `oracles/consensus.rs` |
//! | `matched` | a follower durably has the entries up to the leader's match index | `oracles/consensus.rs` |
//! | `replication` | a leader credits a follower only with what that has acknowledged in its term, and sends it what it lacks | `oracles/replication.rs` |
//! | `quorum` | a majority of the voters durably has what a leader commits | `oracles/membership.rs` |
//! | `apply` | a member applies each entry once and in order | `oracles/consensus.rs` |
//! | `state` | after an index all members have the same state; no member is called diverged that is not | `oracles/consensus.rs`, `world/divergence.rs` |
//! | `leadership` | a leader that hears no quorum steps down | `oracles/leadership.rs` |
//! | `transfer` | the answer to a request to transfer leadership is true | `oracles/transfer.rs` |
//! | `reads` | a linearizable read is confirmed only by what a majority sent after it came | `oracles/reads.rs` |
//! | `membership` | records and configurations follow from the log; removed members have no influence | `oracles/membership.rs`, `world/membership.rs` |
//! | `level` | the feature level only rises, and only to what all members support | `oracles/level.rs`, `world/machine.rs` |
//! | `reference` | results, revisions, alarms and users are those that follow from the log | `oracles/reference.rs` |
//! | `rows` | a member stores the rows that its state needs, and no others | `oracles/reference/rows.rs` |
//! | `reload` | a member's rows load as the state that it has | `oracles/reload.rs` |
//! | `compaction` | automatic compaction keeps the configured history, and never lowers the compacted revision | `oracles/reference.rs` |
//! | `history` | responses are strictly serializable; all members create the same revisions, each once | `world/actions.rs`, `world/incremental_check.rs` |
//! | `validation` | invalid requests are refused, and only those are refused as invalid | `oracles/validation.rs` |
//! | `header` | an answer names the cluster, its member and the term | `oracles/header.rs` |
//! | `audit` | requests are authorized by users and roles and limited by quota and alarms; hashes agree | `oracles/audit.rs` |
//! | `space` | the NOSPACE alarm is raised only if there is no space | `oracles/space.rs` |
//! | `lease` | a lease lives for its TTL, expires if it is not renewed, and cannot be renewed after it was revoked | `oracles/lease.rs`, `oracles/lease/time_to_live.rs`, `oracles/reference.rs`, `oracles/reference/lifetimes.rs` |
//! | `watch` | watchers get the events that happened: see [`watch`] for the nine promises | `oracles/watch.rs`, `world/clients.rs`, `world/contenders.rs`, `world/controllers.rs`, `world/external_clients.rs` |
//! | `progress` | watchers that request it get progress notifications while nothing changes | `world/controllers.rs`, `world/final_phase.rs`, `world/external_clients.rs` |
//! | `lock` | a lock has one holder, and an election one leader; all waiters get their turn | `oracles/lock.rs`, `world/contenders.rs` |
//! | `cache` | the cache of a controller equals the store, and keeps up with it | `oracles/cache.rs`, `world/controllers.rs` |
//! | `proxy` | a gRPC proxy answers its clients' watch requests in order, keeps their streams open, and caches only what it may | `oracles/proxy.rs` |
//! | `exclusion` | a diverged member is detected in time, stops serving and is excluded by an alarm, one at a time; a member that lost its state does not serve, and leads only if no other can | `world/lost_state.rs`, `world/divergence.rs` |
//! | `recovery` | a member restarts, tells a damaged log from an intact one, keeps its log as long as its votes count, and stays out if that is of a former cluster | `world/actions.rs`, `world/former_member.rs`, `world/lost_state.rs`, `world/machine.rs`, `world/old_images.rs` |
//! | `served` | a member never serves an older state than it has served before, across restarts and lost disks | `oracles/restart.rs` |
//! | `published` | a member reports ready only once its name and client URLs are published | `oracles/restart.rs` |
//! | `session` | a member accepts the token of every login that was sent after its start | `oracles/restart.rs` |
//! | `stop` | a stopping member hands its leadership over first, and finishes the calls that it has accepted | `world/lifecycle.rs` |
//! | `rolling` | a rolling restart of a healthy cluster fails no call, and no member reports a missing leader | `world/rolling_restart.rs` |
//! | `backend` | a member can store its applied state, and keeps the one that its durable log continues | `world/machine.rs` |
//! | `codec` | a member can decode what another one sends | `world/actions.rs` |
//! | `liveness` | a healed majority makes progress, whatever is wrong with the others; after all are healed, everything works; both in bounded time | `world/final_phase.rs` |
//! | `availability` | on a healed cluster every kind of call succeeds and has its effect, while a client writes | `world/drills/calls.rs` |
//! | `load` | a follower that needs a snapshot, and a watcher that is behind, catch up while a client writes | `world/drills.rs`, `world/drills/snapshot.rs` |
//! | `starvation` | a leader that serves later requests leaves no earlier one to time out | `oracles/starvation.rs` |
//! | `memory` | a member keeps neither requests that have timed out nor old versions of its rows | `oracles/memory.rs` |
//! | `idle` | while nobody writes, a member that follows the leader answers a read within an election timeout, also after a restart | `world/idle_reads.rs` |
//! | `livelock` | no part of the cluster is busy without end | `world.rs` |
//! | `assertion` | no assertion fails, nor one of the thorough ones that a server leaves out (`check_deep`) | `run.rs` |

use std::fmt;

pub mod audit;
#[cfg(all(test, feature = "mutants"))]
mod blindness;
pub mod cache;
pub mod consensus;
#[cfg(test)]
mod fixtures;
pub mod header;
pub mod leadership;
pub mod lease;
pub mod level;
pub mod lock;
pub mod membership;
pub mod memory;
pub mod proxy;
pub mod reads;
pub mod reference;
pub mod reload;
pub mod replication;
pub mod restart;
pub mod sequence;
pub mod space;
pub mod starvation;
pub mod terms;
pub mod transfer;
pub mod validation;
pub mod votes;
pub mod watch;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The oracle that noticed it.
    pub oracle: &'static str,
    /// What happened.
    pub text: String,
}

impl Violation {
    /// A violation that `oracle` noticed.
    #[must_use]
    pub fn new(oracle: &'static str, text: impl Into<String>) -> Self {
        Self { oracle, text: text.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.oracle, self.text)
    }
}

/// The result of every check.
pub type Verdict = Result<(), Violation>;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fs;
    use std::path::Path;

    /// The oracles, each with the files that report its violations.
    type Named = BTreeMap<String, BTreeSet<String>>;

    fn raised(folder: &Path, source: &Path, named: &mut Named) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                raised(&path, source, named);
            } else if path.extension().is_some_and(|end| end == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let code = text.split("#[cfg(test)]").next().unwrap();
                let file = path.strip_prefix(source).unwrap().to_str().unwrap();
                for raised in code.split("Violation::new(").skip(1).filter(|raised| !raised.starts_with("oracle")) {
                    let name = raised.trim_start().strip_prefix('"').and_then(|rest| rest.split_once('"'));
                    let name = name.unwrap_or_else(|| panic!("{file} raises one without a name")).0;
                    named.entry(name.into()).or_default().insert(file.into());
                }
            }
        }
    }

    #[test]
    fn the_table_lists_all_oracles_and_where_they_are_checked() {
        let rows = include_str!("oracles.rs").lines().filter_map(|line| line.strip_prefix("//! | `"));
        let table: Named = rows
            .map(|row| {
                let (name, files) = (row.split('`').next().unwrap(), row.rsplit(" | ").next().unwrap());
                let files = files.trim_end_matches(" |").split(", ").map(|file| file.trim_matches('`').to_owned());
                (name.to_owned(), files.collect())
            })
            .collect();
        let (source, mut named) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), Named::new());
        raised(&source, &source, &mut named);
        assert_eq!(table, named);
    }
}
