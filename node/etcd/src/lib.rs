//! Readers and writers for etcd's file formats and command-line syntax.
//!
//! Quorate uses these formats to exchange data with etcd and its tools. It stores its own data in other formats. This package opens
//! no files: the caller supplies the bytes.
//!
//! | module | format |
//! |---|---|
//! | [`bolt`] | bbolt database files |
//! | [`snapshot`] | snapshot files, as `etcdctl snapshot save` writes them |
//! | [`etcd_dir`] | the write-ahead log and the membership in etcd's data directory |
//! | [`initial_cluster`] | the value of `--initial-cluster`, and the IDs derived from it |
//! | [`pflag`] | the flag syntax of etcdctl, etcdutl and the proxies |
//! | [`go`] | Go's numbers, durations and quoted strings |

pub mod bolt;
pub mod config_error;
pub mod etcd_dir;
pub mod go;
pub mod initial_cluster;
pub mod pflag;
pub mod snapshot;
