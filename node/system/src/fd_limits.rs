//! Divides the process's file descriptor limit among its uses.
//!
//! A member stops if it cannot open the next file of its log, so connections get a fixed share of the limit. Further
//! connections wait to be accepted, even if the existing ones are idle.

use std::sync::{Arc, LazyLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// For the log, connections to peers and everything not counted below. (etcd: the same number)
const RESERVED: usize = 150;
/// The most tables that are kept open. (fjall's default)
const TABLES_MAX: usize = 900;
/// Two generations of the applied state are open while one replaces the other.
const GENERATIONS: usize = 2;
/// However low the limit is, each listener accepts this many connections: enough for the members of a cluster.
const CONNECTIONS_MIN: usize = 32;
/// The limit that is assumed for an unlimited process.
const LIMIT_MAX: usize = 1 << 24;
/// The soft limit that macOS always grants. Unlike Linux, it may report no hard limit, although it enforces one.
const MACOS_OPEN_MAX: u64 = 10_240;

/// How the file descriptors of a process are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Tables of one generation of the applied state.
    pub tables: usize,
    /// Tables that stay open after they were removed, until their space is freed. None if the limit is low.
    pub removed_tables: usize,
    /// Connections of clients, on all client listeners together.
    pub clients: usize,
    /// Connections on each other listener: for peers, and for metrics.
    pub others: usize,
}

/// Returns this process's budget. The first call raises the soft limit to the hard limit, because only programs that
/// use select(2) need a low limit.
pub fn budget() -> Budget {
    static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let wanted = maximum.or(current.map(|current| current.max(MACOS_OPEN_MAX)));
        let raised = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum });
        let limit = if raised.is_ok() { wanted } else { current };
        Budget::of(limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(LIMIT_MAX))
    });
    *BUDGET
}

impl Budget {
    fn of(limit: usize) -> Self {
        let limit = limit.min(LIMIT_MAX);
        let tables = (limit / 4).clamp(10, TABLES_MAX);
        let removed_tables = if limit >= 8 * TABLES_MAX { TABLES_MAX } else { 0 };
        let connections = limit.saturating_sub(RESERVED + GENERATIONS * tables + removed_tables).max(limit / 4);
        // Usually there are two other listeners: each has an eighth.
        let others = (connections / 8).max(CONNECTIONS_MIN);
        let clients = (connections - connections / 4).max(CONNECTIONS_MIN);
        Self { tables, removed_tables, clients, others }
    }
}

/// Which limit the connections of a listener count towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLimit {
    /// The limit that all client listeners share.
    Clients,
    /// A separate limit for this listener.
    PerListener,
}

impl ConnectionLimit {
    /// Returns a semaphore with one permit per allowed connection.
    #[must_use]
    pub fn slots(self) -> Arc<Semaphore> {
        static CLIENTS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(budget().clients)));
        match self {
            Self::Clients => Arc::clone(&CLIENTS),
            Self::PerListener => Arc::new(Semaphore::new(budget().others)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_enough_for_the_log_and_the_state() {
        assert_eq!(Budget::of(1024), Budget { tables: 256, removed_tables: 0, clients: 272, others: 45 });
        for limit in [256, 512, 1024, 4096, 7200, 65_536, 1 << 20, usize::MAX] {
            let Budget { tables, removed_tables, clients, others } = Budget::of(limit);
            let left = limit - clients - 2 * others;
            assert!(left >= RESERVED.min(limit / 2), "{limit}: {left} left");
            assert!(
                limit < 1024 || left >= RESERVED + GENERATIONS * tables + removed_tables,
                "{limit}: {left} left for {tables} tables"
            );
        }
        // Even the lowest limit leaves connections.
        assert_eq!(Budget::of(64), Budget { tables: 16, removed_tables: 0, clients: 32, others: 32 });
    }
}
