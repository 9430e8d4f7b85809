//! The paths that were public before `quorate-node` was split into packages.

pub use quorate_etcd::{bolt, etcd_dir, snapshot};
pub use quorate_member::{applier, backend, boot, disk, driver, log_writer, quorum_info, status, url, wal, wire};

#[doc(hidden)]
pub mod service {
    pub use quorate_etcd::snapshot::stream as snapshot;
    pub use quorate_member::service::*;
}

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod server {
    pub use quorate_etcd::{go, pflag as flags};
    pub use quorate_server::peer::discovery;
    pub use quorate_server::telemetry::{logging as log, metrics, slow, spans};
    pub use quorate_server::{auth, grpc, http, launch, listener, peer, proxy, runtime as member};
    pub use quorate_storage::{datadir, file_disk, fjall, offline, restore, snapshot_file, takeover};
    pub use quorate_system::{argv, dns, fd_limits, service_manager, signals};

    pub mod config {
        pub use quorate_etcd::config_error::ConfigError;
        pub use quorate_etcd::initial_cluster::{InitialCluster, InitialMember};
        pub use quorate_server::config::*;
        pub use quorate_server::telemetry::logging::LogFormat;
    }
}
