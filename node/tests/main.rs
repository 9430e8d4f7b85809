//! Everything that needs the server: members as processes, and their parts on real disks.
//!
//! One program, since compiling and linking takes longer than most tests. `--test all members::` runs those of one file.
#![cfg(feature = "server")]

mod applier;
mod auth;
mod backend_crash;
mod certificates;
mod damage;
mod datadir;
mod discovery;
mod etcd_flags;
mod exclusion;
mod gateway;
mod honest;
mod hostile;
mod level;
mod lifecycle;
mod maintenance;
mod members;
mod monitoring;
mod observe;
mod offline;
mod proxy;
mod released;
mod rolling_restart;
mod single;
mod snapshot;
mod spans;
mod start_and_stop;
mod start_scripts;
mod takeover;
mod three;
mod tls;
mod websocket;

#[path = "support/authority.rs"]
mod authority;
#[path = "support/etcd.rs"]
mod etcd;
#[path = "support/http2.rs"]
mod http2;
#[path = "support/listening.rs"]
mod listening;
#[path = "support/process.rs"]
mod process;
