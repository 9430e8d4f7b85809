//! Starts real server processes for tests and benchmarks.
//!
//! The launcher passes etcd's flags and does not depend on Quorate, so it can run either server.
//!
//! - [`free_port`] reserves a loopback port.
//! - [`Member`] builds the command line of a member.
//! - [`Process`] starts a server, waits for it, signals it, reads its log, and kills it when dropped.
//! - [`Cluster`] combines these for the [`Server`]s of one cluster.
//! - [`Authority`] issues certificates.
//! - [`programs`] finds a real etcd to compare with.
//! - [`test_program`] runs members inside copies of the current test program.

mod authority;
mod cluster;
mod error;
mod http;
mod member;
mod ports;
mod process;
pub mod programs;
pub mod relay;
mod server;
pub mod sockets;
pub mod test_program;
mod usage;

pub use rustix::process::Signal;

pub use self::authority::{Authority, Identity, Port};
pub use self::cluster::Cluster;
pub use self::error::{Error, Result};
pub use self::http::http_get;
pub use self::member::{ClusterState, Flag, Member, arguments, initial_cluster};
pub use self::ports::{free_address, free_port};
pub use self::process::Process;
pub use self::server::Server;
pub use self::usage::{Memory, cpu_time, memory, reset_peak_memory};
