//! Imports every public item of the released commit 3284556 by its path at that commit. The test passes if it compiles.
//!
//! Do not update this file when an item moves. Add a re-export to `src/compat.rs` instead.
#![allow(unused_imports)]

use quorate_node::applier::{
    Applier as _, Config as _, Effects as _, FLUSH_BYTES as _, Figures as _, HistoryRead as _, Input as _,
    OpenError as _, Published as _, Slices as _, Snap as _,
};
use quorate_node::backend::{
    Backend as _, BackendError as _, Backends as _, Defragmentation as _, Filling as _, Verification as _,
};
use quorate_node::bolt::{
    BoltError as _, Bucket as _, Cursor as _, Edit as _, Plan as _, Reader as _, Source as _, Writer as _, copy as _,
};
use quorate_node::boot::{
    BootError as _, BootOptions as _, BootResult as _, OpenedLog as _, StartEvent as _, StartOptions as _,
    Started as _, Storage as _, create_log_of as _, create_restored_log as _, discard_log as _, open_log as _,
    start as _,
};
use quorate_node::disk::Disk as _;
use quorate_node::driver::{Driver as _, Effects as _, Event as _, Frame as _};
use quorate_node::etcd_dir::{
    DatabaseInfo as _, Hash as _, LogError as _, LogReader as _, RawEntry as _, SnapshotContents as _, Takeover as _,
    Unsupported as _, WrittenLog as _, parse_member as _, sequence as _, snapshot_contents as _, takeover as _,
};
use quorate_node::log_writer::LogWriter as _;
use quorate_node::quorum_info::QuorumInfo as _;
use quorate_node::service::auth::{self as _};
use quorate_node::service::authenticate::{AUTHENTICATE as _, AuthenticateCall as _};
use quorate_node::service::authorization::{Authorization as _, Authorizer as _, Next as _, session_author as _};
use quorate_node::service::call::{Call as _, Event as _, MethodCall as _, Step as _, Token as _};
use quorate_node::service::cluster::{cluster_id as _, member_id as _, members as _};
use quorate_node::service::kv::RangeStream as _;
use quorate_node::service::lease::{self as _};
use quorate_node::service::maintenance::{AlarmTask as _, alarms as _, own_alarms as _};
use quorate_node::service::snapshot::SnapshotStream as _;
use quorate_node::service::subject::Subject as _;
use quorate_node::service::watch::{Encoder as _, WatchReply as _, input as _, keys as _, queue as _, refusal as _};
use quorate_node::service::{
    Access as _, CLUSTER_VERSION as _, DOWNGRADE_VERSION as _, ETCD_VERSION as _, MemberStatus as _, Method as _,
    ServerState as _, Settings as _, WallClock as _, admit as _, check_not_diverged as _,
};
use quorate_node::snapshot::{
    CHECKSUM_BYTES as _, EtcdFile as _, Export as _, FileStatus as _, HashError as _, RaftPosition as _,
    STORAGE_VERSION_MAX as _, STORAGE_VERSION_MIN as _, SnapshotError as _, StorageVersion as _, has_checksum as _,
    status as _,
};
use quorate_node::status::{Code as _, Status as _, code as _};
use quorate_node::url::{Address as _, Url as _};
use quorate_node::wal::{
    Options as _, Wal as _, WalError as _, begins_log as _, exists as _, finish_replacing as _, read as _, salvage as _,
};
use quorate_node::wire::request::overlap::check as _;
use quorate_node::wire::request::{
    check_size as _, delete_range as _, is_read_only as _, is_serializable as _, key_range as _, lease_grant as _,
    permission as _, put as _, range as _, txn as _,
};
use quorate_node::wire::response::{
    delete_range as _, key_value as _, keys as _, member as _, permission as _, put as _, range as _, txn as _,
};
use quorate_node::wire::{Limits as _, Responder as _};

#[cfg(feature = "server")]
mod server {
    use quorate_node::server::argv::{NotUtf8 as _, args as _, variables as _};
    use quorate_node::server::auth::{Authenticator as _, Jwt as _, JwtOptions as _, Signed as _, Tokens as _};
    use quorate_node::server::config::{
        AuthToken as _, ClusterState as _, Config as _, ConfigError as _, FLAGS_TEXT as _, InitialCluster as _,
        InitialMember as _, Invocation as _, LogFormat as _, QUOTA_BYTES_DEFAULT as _, Tls as _, USAGE_TEXT as _,
    };
    use quorate_node::server::datadir::{DataDir as _, DataDirError as _, FORMAT as _, has_log as _};
    use quorate_node::server::discovery::{Discovery as _, Registry as _};
    use quorate_node::server::dns::{Offer as _, ServiceRecord as _, offers as _};
    use quorate_node::server::fd_limits::{Budget as _, ConnectionLimit as _, budget as _};
    use quorate_node::server::file_disk::{FileDisk as _, sync_dir as _};
    use quorate_node::server::fjall::{
        FjallBackend as _, FjallBackends as _, FjallFilling as _, FjallSnapshot as _, Options as _,
    };
    use quorate_node::server::flags::{Args as _, Flag as _, Kind as _, Word as _, help_lines as _};
    use quorate_node::server::go::{
        format_duration as _, format_size as _, parse_bool as _, parse_duration as _, parse_int as _, parse_uint as _,
        quote as _, system_error as _, unquote as _, unquote_prefix as _,
    };
    use quorate_node::server::grpc::exchange::answer as _;
    use quorate_node::server::grpc::{
        Caller as _, CatchUp as _, Reply as _, Server as _, SlowRequests as _, StateSnapshot as _, router as _,
    };
    use quorate_node::server::http::{
        BrowserAccess as _, DebugPages as _, HttpOptions as _, QUORATE_VERSION as _, client_routes as _,
        grpc_routes as _, metrics_router as _, plain_router as _, version as _,
    };
    use quorate_node::server::launch::{LaunchError as _, Running as _, launch as _};
    use quorate_node::server::listener::{
        CommonName as _, ConnectionInfo as _, Listener as _, RemoteAddress as _, Routes as _, Security as _,
        Tuning as _, serve as _,
    };
    use quorate_node::server::log::{LogOutput as _, Rotation as _, start as _, start_on_stderr as _};
    use quorate_node::server::member::{Member as _, Observer as _, Parts as _, Peers as _, WatchStream as _};
    use quorate_node::server::metrics::{
        ClientVersions as _, Detail as _, MethodMetrics as _, RequestMetrics as _, StartedCall as _, observe as _,
    };
    use quorate_node::server::offline::{
        OfflineError as _, defragment as _, etcd_database as _, is_quorate as _, open as _, set_storage_version as _,
    };
    use quorate_node::server::peer::exclusion::wait as _;
    use quorate_node::server::peer::join::{Joined as _, active_configs as _, join as _};
    use quorate_node::server::peer::{Directory as _, HelloError as _, Identity as _, Network as _, router as _};
    use quorate_node::server::proxy::run as _;
    use quorate_node::server::restore::{Restore as _, RestoreError as _, restore as _};
    use quorate_node::server::service_manager::{State as _, announce as _, notify as _, watchdog_timeout as _};
    use quorate_node::server::signals::{Signals as _, end_by as _};
    use quorate_node::server::slow::{READ_INDEX_MAX as _, SYNC_MAX as _, SlowLimits as _, Throttle as _};
    use quorate_node::server::snapshot_file::{DiskFile as _, FileError as _};
    use quorate_node::server::spans::{Options as _, Spans as _};
    use quorate_node::server::takeover::{Reason as _, TakeoverError as _, is_etcd as _, take_over as _};
    use quorate_node::server::{self as _};
}
