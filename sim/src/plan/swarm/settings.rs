//! The table of settings, from which the `set` lines of a schedule file are read, written and documented.
//!
//! After a change, update the manual with `UPDATE=1 cargo test -p quorate-sim --lib plan::reference`.

use std::ops::RangeInclusive;

use super::parts::Part;
use super::{DURATION_MAX, MACHINES_MAX, Setup};
use crate::devices::time::{MICRO, MILLI, SECOND, format_span, parse_span};
use crate::plan::schedule::distance::ROUND_TRIPS;

/// The prefix of the name of each threshold.
pub(super) const THRESHOLD: &str = "threshold.";

const BYTES_MAX: u64 = 64 << 20;
const COUNT_MAX: u64 = 1_000_000;
const PAUSE: RangeInclusive<u64> = MILLI..=10 * SECOND;

/// A row of the table.
pub(in crate::plan) struct Setting {
    pub(in crate::plan) name: &'static str,
    #[cfg_attr(not(test), expect(dead_code, reason = "a test generates the manual"))]
    pub(in crate::plan) about: &'static str,
    pub(super) kind: Kind,
    /// The part that this setting switches on.
    pub(super) part: Option<Part>,
    /// The value that switches the part off instead.
    pub(super) off: Option<&'static str>,
    /// Whether a migration lacks the setting, because the model etcd and the timed drills assume its value.
    pub(super) is_fixed_in_migration: bool,
}

/// The values of a setting.
pub(super) enum Kind {
    /// A number or a span, which replaces the value that the seed has drawn.
    Value { is_span: bool, range: RangeInclusive<u64>, place: Locate },
    /// `on` or `off`.
    Switch,
    /// The reader and the writer handle the setting by its name. The text describes its values.
    Special(&'static str),
}

/// Finds the place of a setting, unless the run lacks its part.
type Locate = fn(&mut Setup) -> Option<Place<'_>>;

/// The place of a setting in a [`Setup`].
pub(super) enum Place<'a> {
    Number(&'a mut u64),
    Count(&'a mut usize),
}

impl<'a> From<&'a mut u64> for Place<'a> {
    fn from(field: &'a mut u64) -> Self {
        Self::Number(field)
    }
}

impl<'a> From<&'a mut usize> for Place<'a> {
    fn from(field: &'a mut usize) -> Self {
        Self::Count(field)
    }
}

impl Place<'_> {
    pub(super) fn get(&self) -> u64 {
        match self {
            Self::Number(field) => **field,
            Self::Count(field) => **field as u64,
        }
    }

    pub(super) fn set(self, value: u64) {
        match self {
            Self::Number(field) => *field = value,
            Self::Count(field) => *field = usize::try_from(value).expect("the ranges are small"),
        }
    }
}

/// Locates a field of the setup. `part?.field` is a field of an optional part.
macro_rules! place {
    ($part:ident?.$field:ident) => {
        |setup| setup.$part.as_mut().map(|part| Place::from(&mut part.$field))
    };
    ($($path:ident).+?) => {
        |setup| setup.$($path).+.as_mut().map(Place::from)
    };
    ($($path:ident).+) => {
        |setup| Some(Place::from(&mut setup.$($path).+))
    };
}

const fn setting(name: &'static str, kind: Kind, about: &'static str) -> Setting {
    Setting { name, about, kind, part: None, off: None, is_fixed_in_migration: false }
}

const fn number(name: &'static str, range: RangeInclusive<u64>, place: Locate, about: &'static str) -> Setting {
    setting(name, Kind::Value { is_span: false, range, place }, about)
}

const fn span(name: &'static str, range: RangeInclusive<u64>, place: Locate, about: &'static str) -> Setting {
    setting(name, Kind::Value { is_span: true, range, place }, about)
}

const fn switch(name: &'static str, part: Part, about: &'static str) -> Setting {
    setting(name, Kind::Switch, about).of(part).off("off")
}

const fn special(name: &'static str, values: &'static str, about: &'static str) -> Setting {
    setting(name, Kind::Special(values), about)
}

/// All settings but the thresholds.
#[rustfmt::skip]
pub(in crate::plan) const SETTINGS: &[Setting] = &[
    // The kind of run
    special("members", "1 to 7", "The number of initial members."),
    special("duration", "1s to 86400s", "The time at which the faults end and the cluster is healed."),
    special("scheduler", "madsim or queue", "The [scheduler](simulator.md#schedulers). `--scheduler` overrides it."),
    special("disks", "small", "The members have [small disks](../internals/simulator.md#small-disks)."),
    special("fsync", "off", "The members acknowledge writes without syncing them, as with `--unsafe-no-fsync`."),
    special("mode", "migration", "The run begins with etcd members, and migrates them."),

    // What-if scenarios
    special("defaults", "realistic or random", "Whether omitted settings are [those of a real cluster](#what-if-scenarios), or the seed's."),
    span("round-trip", ROUND_TRIPS, place!(what_if?.round_trip), "The round trip between members that no `link` line connects."),
    special("clients-near", "m1 to m8", "The measuring clients are in the same place as this member."),
    span("write-interval", 10 * MILLI..=SECOND, place!(what_if?.write_interval), "The time between two puts of the measuring writer."),
    span("lease-ttl", 2 * SECOND..=60 * SECOND, place!(what_if?.lease_ttl), "The TTL of the measuring clients' leases."),

    // The workload
    number("clients", 0..=100, place!(clients), "The number of clients that read, write and use leases."),
    span("client-pause", PAUSE, place!(think), "The mean pause of such a client between two requests."),
    span("clients-from", 0..=DURATION_MAX, place!(clients_from), "The time at which the clients begin."),
    number("keys", 3..=1_000, place!(keys), "The number of keys that they use."),
    number("put-weight", 1..=1_000, place!(mix.puts), "The weight of puts among their requests."),
    number("range-weight", 0..=1_000, place!(mix.ranges), "The weight of reads."),
    number("delete-weight", 0..=1_000, place!(mix.deletes), "The weight of deletes."),
    number("txn-weight", 0..=1_000, place!(mix.txns), "The weight of transactions."),
    number("compaction-weight", 0..=1_000, place!(mix.compactions), "The weight of compactions."),
    number("lease-percent", 0..=100, place!(mix.leases), "The share of requests that may concern leases. 18 includes every kind."),
    number("watchers", 0..=100, place!(watchers), "The number of clients that watch."),
    number("contenders", 0..=8, place!(contest?.contenders), "The number of clients that contend for a lock or in an election.")
        .of(Part::Contenders).off("0"),
    span("contender-pause", PAUSE, place!(contest?.pause), "The mean pause of a contender.").of(Part::Contenders),
    number("controllers", 0..=8, place!(control_plane?.controllers), "The number of clients that act like Kubernetes controllers.")
        .of(Part::Controllers).off("0"),
    span("controller-pause", PAUSE, place!(control_plane?.pause), "The mean pause of a controller.").of(Part::Controllers),
    number("admins", 0..=8, place!(churn?.admins), "The number of administrators that add, promote and remove members.")
        .of(Part::Admins).off("0"),
    span("admin-pause", PAUSE, place!(churn?.pause), "The mean pause of an administrator.").of(Part::Admins).fixed_in_migration(),
    number("machines", 2..=MACHINES_MAX as u64, place!(churn?.machines), "The number of machines, including those for added members.")
        .of(Part::Admins).fixed_in_migration(),
    switch("strict-changes", Part::StrictChanges, "Members refuse the administrators' changes that risk the quorum."),
    switch("lease-bursts", Part::LeaseBursts, "Many leases expire at the same time."),
    switch("v2-clients", Part::V2Clients, "Some clients use the v2 API."),
    switch("failover-clients", Part::FailoverClients, "Some clients choose their member with the failover policy of `quoratectl`."),
    switch("quiet-clients", Part::QuietClients, "One client only holds a lease and another only watches, also while the cluster is idle."),
    switch("drills", Part::Drills, "The healed cluster must also pass the operator's drills."),

    // The cluster
    switch("auth", Part::Auth, "Clients log in, while an operator changes users and roles."),
    switch("shared-logins", Part::SharedLogins, "Contenders, administrators, failover clients and quiet clients act as users too."),
    switch("prefix-quotas", Part::PrefixQuotas, "An operator limits the bytes under some prefixes."),
    number("quota-bytes", 1_000..=BYTES_MAX, place!(policies.quota_bytes?), "The backend quota.").of(Part::Quota).off("off"),
    switch("await-restore", Part::AwaitRestore, "The members start with `--await-restore`, and the first backup is that of a lost cluster."),
    switch("auto-compaction", Part::AutoCompaction, "The members compact their history by themselves."),
    switch("archive", Part::Archive, "The members keep a continuous backup."),
    switch("proxy", Part::Proxy, "Most clients connect through the gRPC proxy."),
    switch("memory-budget", Part::Budget, "The members have a tiny memory budget, and clients read slowly."),
    span("late-start", 0..=30 * SECOND, place!(late_start?), "The last member starts this late, and the others bootstrap without it.")
        .of(Part::LateStart).off("off"),
    switch("former-data", Part::FormerData, "The member that starts late has the data of a former cluster."),
    span("start-spread", MILLI..=SECOND, place!(knobs.start_spread), "All members start within this time."),

    // The members' limits
    span("heartbeat", 10 * MILLI..=SECOND, place!(knobs.heartbeat), "The heartbeat interval.").fixed_in_migration(),
    span("election", 100 * MILLI..=5 * SECOND, place!(knobs.election), "The election timeout.").fixed_in_migration(),
    number("catchup-entries", 1..=u64::MAX, place!(knobs.catchup_entries), "Log entries kept for a lagging follower, which otherwise gets a snapshot."),
    number("flush-batches", 1..=u64::MAX, place!(knobs.flush_batches), "The mean number of batches between two flushes of the applied state."),
    number("append-bytes", 1..=BYTES_MAX, place!(knobs.append_bytes_max), "Bytes of entries in one message."),
    number("inflight-messages", 1..=COUNT_MAX, place!(knobs.inflight_messages_max), "Messages in flight to one follower."),
    number("inflight-bytes", 2_000..=BYTES_MAX, place!(knobs.inflight_bytes_max), "Bytes in flight to one follower."),
    number("segment-bytes", 8 << 10..=BYTES_MAX, place!(knobs.segment_bytes), "The size of a log segment."),
    span("lease-checkpoint", SECOND..=300 * SECOND, place!(knobs.lease_checkpoint), "The interval of lease checkpoints."),
    number("stream-bytes", 200..=BYTES_MAX, place!(knobs.stream_bytes_max), "Unread bytes at which a watch stream counts as slow."),
    number("fragment-bytes", 100..=BYTES_MAX, place!(knobs.fragment_bytes), "The size at which a watch response is sent in fragments."),
    number("ring-bytes", 0..=BYTES_MAX, place!(knobs.ring_bytes_max), "Bytes of recent events in memory."),
    number("history-bytes", 1..=BYTES_MAX, place!(knobs.history_bytes_max), "Bytes in one read of older events."),
    number("apply-inputs", 1..=COUNT_MAX, place!(knobs.apply_inputs_max), "Inputs that the applier takes in one turn."),
    span("read-retry", 20 * MILLI..=500 * MILLI, place!(knobs.read_retry), "The time until a request for a read index is retried."),
    number("apply-lag", 30..=COUNT_MAX, place!(knobs.apply_lag_max), "Unapplied entries at which proposals are refused."),
    number("held-proposals", 3..=COUNT_MAX, place!(knobs.held_max), "Proposals that may wait for a leader."),
    number("chunk-bytes", 1..=BYTES_MAX, place!(knobs.slices.chunk_bytes), "The size of a snapshot chunk."),
    number("batch-entries", 1..=COUNT_MAX, place!(knobs.slices.batch_entries), "Entries that are applied in one batch."),
    number("compaction-keys", 1..=COUNT_MAX, place!(knobs.slices.compaction_keys), "Keys in one step of a compaction."),

    // Speeds
    span("turn-latency", MICRO..=MILLI, place!(latencies.turn), "The time until a member handles an input.").fixed_in_migration(),
    span("sync-latency", MICRO..=20 * MILLI, place!(latencies.sync), "The time that a sync of the log takes.").fixed_in_migration(),
    span("apply-latency", MICRO..=20 * MILLI, place!(latencies.apply), "The time that applying a batch takes.").fixed_in_migration(),
    span("restore-latency", 0..=3 * SECOND, place!(latencies.restore), "The time that loading a snapshot takes.").fixed_in_migration(),
    span("client-latency", MICRO..=5 * MILLI, place!(latencies.client), "The network delay between a client and a member."),
    span("network-delay", MICRO..=10 * MILLI, place!(network.delay_min), "The least network delay between two members."),
    span("network-jitter", 0..=100 * MILLI, place!(network.delay_tail), "The scale of the random delay on top of that."),

    // Replays
    number("variation", 0..=u64::MAX, place!(variation), "Selects another timing for the same faults and requests."),
    special("reseed", "a number and a time, such as 7@1.5s", "Makes other random choices from that time on."),
    special("fault-classes", "a list as for --faults", "Decides about clock drift and degraded links. It adds no faults."),
    special("thresholds", "listed", "The seed moves no [threshold](../internals/simulator.md#thresholds) that the file does not set."),
    special("clients-follow", "script", "The clients send only the requests that the file lists."),
    special("schedule", "complete", "Marks a [printed schedule](#printed-schedules)."),
    special("default-duration", "6s to 86400s", "The duration, unless `--duration` or `duration` overrides it."),
];

impl Setting {
    const fn of(mut self, part: Part) -> Self {
        self.part = Some(part);
        self
    }

    const fn off(mut self, value: &'static str) -> Self {
        self.off = Some(value);
        self
    }

    const fn fixed_in_migration(mut self) -> Self {
        self.is_fixed_in_migration = true;
        self
    }

    /// Describes the valid values.
    pub(in crate::plan) fn values(&self) -> String {
        match &self.kind {
            Kind::Value { range, .. } => {
                let (low, high) = (self.format(*range.start()), self.format(*range.end()));
                let values =
                    if *range.end() == u64::MAX { format!("{low} or more") } else { format!("{low} to {high}") };
                if self.off == Some("off") { values + ", or off" } else { values }
            }
            Kind::Switch => "on or off".into(),
            Kind::Special(values) => (*values).into(),
        }
    }

    /// Parses a valid number or span.
    pub(super) fn parse(&self, text: &str) -> Option<u64> {
        let Kind::Value { is_span, range, .. } = &self.kind else { return None };
        if *is_span { parse_span(text) } else { text.parse().ok() }.filter(|value| range.contains(value))
    }

    pub(super) fn format(&self, value: u64) -> String {
        match self.kind {
            Kind::Value { is_span: true, .. } if value == 0 => "0s".into(),
            Kind::Value { is_span: true, .. } => format_span(value),
            _ => value.to_string(),
        }
    }
}
