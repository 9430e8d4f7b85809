//! The usual settings, logs and requests of the tests.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::{Configuration, FEATURE_LEVEL, HardState, Identity, Recovered, RecoveryState};
use quorate_core::replica::Config;
use quorate_core::replica::io::Request;
use quorate_core::request::{Member, PutRequest};
use quorate_core::{Blob, BootId, ClusterId, Generation, Incarnation, LogIndex, NodeId, Term, raft};

pub(crate) const MILLI: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// Returns settings with the server's default timeouts. The member's number is the seed of its election timeouts.
pub(crate) fn config(member: u64) -> Config {
    Config {
        raft: raft::Config {
            heartbeat: 100 * MILLI,
            election_timeout: SECOND,
            seed: member,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            inflight_bytes_max: 1 << 20,
            catchup_entries: 1000,
            catchup_bytes: 1 << 20,
            feature_level_max: FEATURE_LEVEL,
        },
        boot_id: BootId(1000 + member),
        request_timeout: REQUEST_TIMEOUT,
        read_retry: 500 * MILLI,
        apply_lag_max: 5000,
        held_max: 10_000,
        lease_checkpoint: 300 * SECOND,
        auto_compaction: None,
        publish: None,
        initial_members: Vec::new(),
        leader_priority: 0,
        snapshot_window_bytes: 4 << 20,
        elects_early: false,
        awaits_restore: false,
    }
}

/// Returns the empty log of an incarnation of `member`.
pub(crate) fn recovered(
    member: NodeId,
    incarnation: Incarnation,
    voters: BTreeMap<NodeId, Incarnation>,
    recovery_state: RecoveryState,
) -> Recovered {
    Recovered {
        identity: Identity { cluster: ClusterId(1), member, incarnation, recovery_state },
        hard_state: HardState::default(),
        start_index: LogIndex(0),
        start_term: Term(0),
        config: Configuration { voters, ..Configuration::default() },
        entries: Vec::new(),
        generation: Generation(0),
    }
}

/// Returns the record of a voter that has started.
pub(crate) fn record(id: u64) -> Member {
    let (name, peer_urls) = (format!("m{id}"), vec![format!("http://m{id}:2380")]);
    Member { id: NodeId(id), name, peer_urls, client_urls: Vec::new(), is_learner: false }
}

pub(crate) fn put_request(key: impl Into<Blob>, value: impl Into<Blob>) -> PutRequest {
    let (key, value) = (key.into(), value.into());
    PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false }
}

pub(crate) fn command(command: Command) -> Request {
    Request::Command(command.into())
}
