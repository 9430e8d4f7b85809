//! The Quorate server. It runs the member logic of `quorate-member` on threads, sockets and the disk.
//!
//! Start reading at [`program`], which runs a member or a proxy as a process, or at [`launch`], which starts a member in the current process.
//! Each module imports only from the rows below its own:
//!
//! | modules | purpose |
//! |---|---|
//! | [`program`] | the process: arguments, signals and exit codes |
//! | [`launch`], [`proxy`] | start and stop a member or a proxy |
//! | [`config`] | parse and validate flags, environment variables and the configuration file |
//! | `archive` | the thread that uploads the continuous backup |
//! | `v2` | etcd's v2 API |
//! | [`peer`] | discover other members, join them and exchange Raft messages |
//! | [`console`] | the web console |
//! | [`http`] | health checks, metrics and debug pages |
//! | [`grpc`], [`json_gateway`] | etcd's API, over gRPC and as JSON |
//! | [`runtime`] | the threads that run the driver, the log writer and the applier |
//! | `migration` | the progress of a migration from a running etcd |
//! | [`listener`], [`auth`], [`telemetry`] | connections; passwords and tokens; logs, metrics and traces |
//! | `flag_list` | the flags as `quoratectl config show` receives them |
//! | [`http2`] | frames, header compression and the prefix of a gRPC message |

// `println!` and `eprintln!` panic on a closed pipe.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

// Cargo unifies features, so another package in the same build could enable these simulator features of quorate-core.
const _: () = assert!(!quorate_core::HAS_MUTANTS, "a server is never built with quorate-core's feature `mutants`");
const _: () = assert!(!quorate_core::reach::COUNTED, "a server is never built with quorate-core's feature `marks`");

mod archive;
pub mod auth;
pub mod config;
pub mod console;
mod flag_list;
pub mod grpc;
pub mod http;
pub mod http2;
mod inline;
pub mod json_gateway;
mod lasting;
pub mod launch;
pub mod listener;
mod migration;
mod overridden;
pub mod peer;
pub mod program;
pub mod proxy;
pub mod runtime;
pub mod telemetry;
mod terminal;
mod timeouts;
mod unit;
mod v2;
mod workers;

use quorate_system::task;
