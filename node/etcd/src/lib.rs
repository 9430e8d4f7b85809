//! Readers and writers for etcd's file formats, peer protocol and command-line syntax.
//!
//! Quorate uses these formats to exchange data with etcd and its tools. It stores its own data in other formats. This package opens
//! no files: the caller supplies the bytes.
//!
//! | module | format |
//! |---|---|
//! | [`bolt`] | bbolt database files |
//! | [`snapshot`] | snapshot files, as `etcdctl snapshot save` writes them |
//! | [`etcd_dir`] | the write-ahead log and the membership in etcd's data directory |
//! | [`peer`] | the messages and requests between etcd's members |
//! | [`adapter`] | a state machine that lets a Quorate member follow an etcd leader |
//! | [`initial_cluster`] | the value of `--initial-cluster`, and the IDs derived from it |
//! | [`pflag`] | the flag syntax of etcdctl, etcdutl and the proxies |
//! | [`go`] | Go's numbers, durations and quoted strings |

#[cfg(not(feature = "mutants"))]
pub mod adapter;
pub mod archive;
pub mod bolt;
pub mod config_error;
pub mod etcd_dir;
pub mod go;
pub mod initial_cluster;
#[cfg(not(feature = "mutants"))]
pub mod peer;
pub mod pflag;
mod raftpb;
pub mod snapshot;
mod version;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));
