//! Newtypes for IDs, indexes and counters, so that the compiler keeps them apart.

unit! {
    /// A Raft term. It is 0 before the first election. (Raft §5.1)
    Term(u64)
    /// A position in the replicated log. The first entry has index 1, and 0 means "before the log". (Raft §5.3)
    LogIndex(u64)
    /// A member's ID, as in etcd's `Member.ID`. Never 0.
    NodeId(u64)
    /// The cluster's ID, as in etcd's `ResponseHeader.cluster_id`.
    ClusterId(u64)
    /// Identifies one lifetime of a member's disk. A member picks a new incarnation at random when it starts without a
    /// log, or with a log that it cannot trust. Only equality is meaningful.
    Incarnation(u64)
    /// Identifies one run of a member's process. It is chosen at random at every start, whereas an [`Incarnation`]
    /// lasts as long as the member's data.
    BootId(u64)
    /// A main revision of the store, as in etcd. An empty store has revision 1, and each transaction that changes keys
    /// adds 1.
    Revision(i64)
    /// A lease's ID, as in etcd. A stored lease never has ID 0; "no lease" is `Option::None`.
    LeaseId(i64)
    /// A lease's time to live in whole seconds.
    Ttl(i64)
    /// A watcher's ID, which is unique within its stream.
    WatchId(i64)
    /// Identifies a client's watch stream. It is unique on this member while the process runs.
    StreamId(u64)
    /// The ID that the driver assigns to a client request. It is unique while the process runs.
    RequestId(u64)
    /// The sequence number of a write to stable storage. Writes become durable in this order.
    WriteId(u64)
    /// Identifies a long-running job that a state machine has handed to the driver.
    JobId(u64)
    /// Identifies a directory that holds an applied state. A snapshot is received into the next generation, and the
    /// member then switches to it atomically.
    Generation(u64)
    /// A version number for the set of commands that a build supports. Each level includes the lower levels. Commands
    /// above the cluster's level are never proposed, so every member supports every entry in the log.
    FeatureLevel(u32)
}

impl Generation {
    /// Returns the first generation of a new incarnation. No other incarnation has used that directory, so a state that
    /// an earlier incarnation left behind is never used by mistake. The number leaves room for more snapshots than a
    /// member can ever receive.
    #[must_use]
    pub fn first(incarnation: Incarnation) -> Self {
        Self(incarnation.0 >> 1)
    }
}
