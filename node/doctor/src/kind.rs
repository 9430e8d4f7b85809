//! The kinds of findings, which scripts read in the output of `quoratectl doctor -w json`.
//!
//! `ci/docs/references.py` generates `docs/reference/findings.md` from the comments of these constants.

/// An endpoint that you passed does not respond.
pub const UNREACHABLE: &str = "unreachable";
/// A member does not respond.
pub const SILENT: &str = "silent";
/// A member was added, but has never started.
pub const UNSTARTED: &str = "unstarted";
/// A member is running, but does not serve yet.
pub const STARTING: &str = "starting";
/// The cluster serves no keys until a backup is restored.
pub const AWAITS_RESTORE: &str = "awaits-restore";
/// The cluster serves no keys until the restore in progress ends.
pub const PAUSED_FOR_RESTORE: &str = "paused-for-restore";
/// A server requires a client certificate or a password, and yours is missing or wrong.
pub const ACCESS: &str = "access";
/// An endpoint needs `https://` instead of `http://`, or the reverse. Or a server has certificate flags, but no
/// `https://` URL.
pub const TLS: &str = "tls";
/// A certificate or CA in use has expired or expires within 30 days. Or an endpoint's certificate has the wrong name
/// or an unknown CA.
pub const CERTIFICATE: &str = "certificate";
/// The endpoints belong to different clusters.
pub const CLUSTERS: &str = "clusters";
/// The context lists an endpoint that does not respond, and belongs to no member.
pub const CONTEXT: &str = "context";

/// A member cannot connect to the peer URL of a running or added member.
pub const PEER: &str = "peer";
/// A member of another cluster answers at a member's peer URL.
pub const OTHER_CLUSTER: &str = "other-cluster";
/// A member has no leader.
pub const NO_LEADER: &str = "no-leader";
/// So many voters have lost their data that the cluster can never elect a leader again.
pub const LOST_QUORUM: &str = "lost-quorum";
/// There is a leader, but no write commits.
pub const NO_COMMIT: &str = "no-commit";
/// The alarm NOSPACE or CORRUPT is active.
pub const ALARM: &str = "alarm";
/// A member serves no clients, because its state has diverged.
pub const EXCLUDED: &str = "excluded";
/// A member does not sync its log or apply entries, usually because its disk hangs.
pub const STALLED: &str = "stalled";
/// A member reports an error in its status that has no kind of its own.
pub const ERROR: &str = "error";

/// Puts fail, because no quorum has room.
pub const PUTS_REFUSED: &str = "puts-refused";
/// A member is short of disk space.
pub const DISK_SPACE: &str = "disk-space";
/// A member's disk is low on inodes, or lacks the space to merge all tables at once.
pub const DISK_MARGIN: &str = "disk-margin";
/// The index or the clients of a member hold more than 80% of their memory limit.
pub const MEMORY: &str = "memory";
/// The store uses 80% of its quota.
pub const QUOTA: &str = "quota";
/// A prefix uses more than 80% of its quota.
pub const PREFIX_QUOTA: &str = "prefix-quota";

/// A member takes more than 2 s to apply entries that another member had already committed.
pub const LAGGING: &str = "lagging";
/// A member responds 100 ms more slowly than another member.
pub const SLOW_MEMBER: &str = "slow-member";
/// In the last minute, log syncs of over 100 ms were more than 1% of a member's syncs and at least three, or most of them,
/// or took 3 s in total. With etcd, the syncs during the check count.
pub const SLOW_DISK: &str = "slow-disk";
/// The leader cannot send the writes to the other members as fast as they arrive.
pub const SLOW_LINK: &str = "slow-link";

/// The clocks of two members differ by more than a second.
pub const CLOCK: &str = "clock";
/// Members run different versions.
pub const VERSIONS: &str = "versions";
/// Members have different values of `--quota-backend-bytes`.
pub const UNEQUAL_QUOTAS: &str = "unequal-quotas";
/// Members differ in a flag that clients notice, such as a limit, a timeout, the retention or the trusted CAs.
pub const UNEQUAL_FLAGS: &str = "unequal-flags";
/// A member has a flag that can lose data or bypass a protection, such as `--unsafe-no-fsync` or `--cors='*'`.
pub const UNSAFE_FLAG: &str = "unsafe-flag";
/// The cluster has an even number of voters.
pub const EVEN_VOTERS: &str = "even-voters";
/// The archive is behind, has a failing task or a new gap, or lacks the keys of an encrypted timeline. Or the members
/// differ in its location, storage, keys or retention.
pub const ARCHIVE: &str = "archive";
/// The latest backup in `--backups` is missing, damaged, from the time of a CORRUPT alarm, or older than
/// `--max-backup-age`.
pub const BACKUP: &str = "backup";

/// During a migration, a majority runs but cannot elect a leader.
pub const STALEMATE: &str = "stalemate";
/// During a migration, a Quorate member has stopped following etcd.
pub const HALTED: &str = "halted";
/// During a migration, the state of a Quorate member differs from etcd's.
pub const DIVERGED: &str = "diverged";
