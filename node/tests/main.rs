//! Tests that need the server: members as processes, and their components on real disks.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all members::`.

mod addresses;
mod applier;
mod archive;
mod audit;
mod auth;
mod backend_crash;
mod budget;
mod certificates;
mod check_config;
mod compression;
mod counters;
mod damage;
mod datadir;
mod dev;
mod discovery;
mod etcd_flags;
mod exclusion;
mod fuzz_corpus;
mod gateway;
mod honest;
mod hostile;
mod level;
mod lifecycle;
mod maintenance;
mod members;
mod memory;
mod messages;
mod monitoring;
mod observe;
mod offline;
mod offline_migration;
mod one_way;
mod online_migration;
mod permissions;
mod proxy;
mod released;
mod remedies;
mod restore;
mod revocation;
mod rolling_restart;
mod single;
mod snapshot;
mod spans;
mod stalls;
mod start_and_stop;
mod start_scripts;
mod three;
mod tls;
mod v2;
mod watch;
mod websocket;

#[path = "support/authority.rs"]
mod authority;
#[path = "support/calls.rs"]
mod calls;
#[path = "support/etcd.rs"]
mod etcd;
#[path = "support/http2.rs"]
mod http2;
#[path = "support/hung_disk.rs"]
mod hung_disk;
#[path = "support/listening.rs"]
mod listening;
#[path = "support/process.rs"]
mod process;
