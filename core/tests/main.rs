//! The machines from outside: scenarios, models, and clusters under faults.
//!
//! One program, since compiling and linking takes longer than most tests. `--test all replica::` runs those of one file.

mod raft_bootstrap;
mod raft_chaos;
mod raft_cluster;
mod raft_hostile;
mod raft_scenarios;
mod replica;
mod replica_exclusion;
mod replica_feature_level;
mod replica_members;
mod replica_proposals;
mod replica_reads;
mod replica_snapshot;
mod replica_snapshot_receiver;
mod replica_state_lost;
mod store_auth;
mod store_hash;
mod store_import;
mod store_model;
mod store_replies;
mod store_rows;
mod store_scenarios;
mod wal_golden;
mod watch_model;
mod watch_scenarios;

#[path = "support/history.rs"]
mod history;
#[path = "support/scenario.rs"]
mod scenario;
#[path = "support/replicas.rs"]
mod support;
