//! Black-box tests of the state machines: scenarios, models, and clusters under faults.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all replica::`.

mod fuzz_corpus;
mod handover_scenarios;
mod operations;
mod raft_bootstrap;
mod raft_hostile;
mod raft_invalid;
mod raft_scenarios;
mod replica;
mod replica_eviction;
mod replica_exclusion;
mod replica_failover;
mod replica_feature_level;
mod replica_history;
mod replica_keep_alive;
mod replica_lag;
mod replica_members;
mod replica_proposals;
mod replica_races;
mod replica_reads;
mod replica_restore;
mod replica_results;
mod replica_snapshot;
mod replica_snapshot_receiver;
mod replica_space;
mod replica_stall;
mod replica_state_lost;
mod room_scenarios;
mod store_auth;
mod store_hash;
mod store_import;
mod store_model;
mod store_quotas;
mod store_ranges;
mod store_replies;
mod store_restore;
mod store_rows;
mod store_scenarios;
mod v2;
mod value_types;
mod wal_golden;
mod watch_model;
mod watch_scenarios;

// The simulator's component tests use the same driver, and each user needs only a part of it.
#[allow(dead_code)]
#[path = "../../sim/src/components"]
mod components {
    pub(crate) mod in_memory;
}
#[path = "support/entries.rs"]
mod entries;
#[path = "support/history.rs"]
mod history;
#[path = "support/links.rs"]
mod links;
#[path = "support/scenario.rs"]
mod scenario;
#[path = "support/replicas.rs"]
mod support;
