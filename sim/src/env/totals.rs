//! Event counters for one run, or summed over many runs.

use std::fmt;

use crate::devices::time::SECOND;
use crate::plan::workload::cache::CacheCounters;

/// Defines [`Totals`]: each counter's field and label, in the order in which they are printed. `/ UNIT` divides the
/// value that is printed. Counters that an oracle keeps itself stand in a group under the oracle's own type.
macro_rules! totals {
    ($(
        $({ $($field:ident $label:literal $(/ $unit:ident)?,)* })?
        $part:ident: $counters:path { $($inner:ident $inner_label:literal,)* }
    )*) => {
        /// Event counters for one run, or summed over many runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Totals {
            $(
                $($(#[doc = $label] pub $field: u64,)*)?
                #[doc = concat!("The group of counters for `", stringify!($part), "`.")]
                pub $part: $counters,
            )*
            /// The most operations that a run kept in memory after a check of its history. It is a maximum, so it has no label.
            pub retained_operations_max: u64,
        }

        impl Totals {
            /// Returns all printed counters, each with its label.
            #[must_use]
            pub fn labelled(&self) -> Vec<(&'static str, u64)> {
                vec![$(
                    $($(($label, self.$field $(/ $unit)?),)*)?
                    $(($inner_label, self.$part.$inner),)*
                )*]
            }

            /// Adds the counters of another run.
            pub fn add(&mut self, other: &Self) {
                $(
                    $($(self.$field += other.$field;)*)?
                    self.$part.add(&other.$part);
                )*
                self.retained_operations_max = self.retained_operations_max.max(other.retained_operations_max);
            }
        }
    };
}

totals! {
    {
        simulated_nanos "simulated seconds" / SECOND,
        operations "operations",
        answered "answered",
        unknown "unknown outcomes",
        leader_changes "leader changes",
        starts "starts",
        faults "faults",
        kills "kills",
        power_cuts "power cuts",
        power_cuts_with_loss "power cuts that lost bytes",
        wipes "wiped disks",
        logs_with_bit_rot "logs with bit rot",
        readmissions "members readmitted",
        snapshot_installs "snapshot installs",
        compactions "compactions",
        renewals "lease renewals",
        leases_expired "leases expired",
        leases_asked "lease TimeToLive responses",
        watch_events "watch responses",
        frames "frames",
        undecided "histories undecided",
        disk_failures "log disk failures",
        auto_compactions "automatic compactions",
        stragglers "stragglers",
        commands_compared "commands compared",
        alarms_raised "alarms raised",
        corrupt_refusals "writes refused as corrupt",
        extreme_requests "extreme requests",
        required_calls "required calls",
        snapshots_under_load "snapshots under load",
    }
    audit: AuditCounters {
        logins "logins",
        auth_changes "changes of users and roles",
        requests_authorized "requests authorized",
        requests_denied "requests denied",
        requests_without_space "requests without space",
        hashes_compared "hashes compared",
        watches_denied "watches denied",
    }
    {
        members_added "members added",
        learners_promoted "learners promoted",
        members_updated "members updated",
        members_removed "members removed",
        member_lists "member lists",
        member_changes_refused "member changes refused",
        members_joined "members that joined",
        members_retired "members that left",
        joint_changes "changes of voters",
        divergences "states diverged",
        states_with_bit_rot "states with bit rot",
        states_lost "states lost",
        stateless_starts "starts without a state",
        stateless_excluded "stateless members excluded",
        divergences_detected "divergences detected",
        incarnations_excluded "incarnations excluded",
        divergences_detected_in_time "divergences detected in time",
        upgrades "upgrades and downgrades",
        levels_raised "feature levels raised",
        idle_restarts "restarts while idle",
        idle_reads "reads while idle",
        old_images "followers put back to an old image",
        refused_starts "starts that had to be refused",
    }
    locks: LockCounters {
        acquired "locks acquired",
        handovers "lock handovers",
        fenced_writes "fenced writes",
        fenced_writes_refused "fenced writes refused",
        lost "locks lost",
        leaders_observed "leaders observed",
    }
    caches: CacheCounters {
        lists "lists",
        pages "pages of lists",
        lists_expired "lists that expired",
        watches_expired "watches that expired",
        writes_won "conditional writes won",
        writes_lost "conditional writes lost",
        caches_compared "caches compared",
    }
    proxy: ProxyCounters {
        watchers_created "proxy: watchers created",
        watchers_shared "proxy: ticks with sharing",
        progress_answers "proxy: progress answers",
        upstreams_broken "proxy: upstreams broken",
        streams_ended "proxy: streams ended",
        restarts "proxy: restarts",
        cache_hits "proxy: cache hits",
    }
}

impl Totals {
    /// Returns the counters of rare events. If one stays below 100 over many runs, that event was tested too little.
    #[must_use]
    pub fn rare(&self) -> [(&'static str, u64); 5] {
        [
            ("leader changes", self.leader_changes),
            ("power cuts that lost bytes", self.power_cuts_with_loss),
            ("unknown outcomes", self.unknown),
            ("snapshot installs", self.snapshot_installs),
            ("members readmitted", self.readmissions),
        ]
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, value) in self.labelled() {
            writeln!(f, "  {label:<28}{value:>12}")?;
        }
        Ok(())
    }
}

/// Counters of the requests that the `audit` oracle has checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct AuditCounters {
    pub logins: u64,
    pub auth_changes: u64,
    pub requests_authorized: u64,
    pub requests_denied: u64,
    pub requests_without_space: u64,
    pub hashes_compared: u64,
    pub watches_denied: u64,
}

impl AuditCounters {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        self.logins += other.logins;
        self.auth_changes += other.auth_changes;
        self.requests_authorized += other.requests_authorized;
        self.requests_denied += other.requests_denied;
        self.requests_without_space += other.requests_without_space;
        self.hashes_compared += other.hashes_compared;
        self.watches_denied += other.watches_denied;
    }
}

/// Counters of locks and elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct LockCounters {
    pub acquired: u64,
    pub handovers: u64,
    pub fenced_writes: u64,
    pub fenced_writes_refused: u64,
    pub lost: u64,
    pub leaders_observed: u64,
}

impl LockCounters {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        self.acquired += other.acquired;
        self.handovers += other.handovers;
        self.fenced_writes += other.fenced_writes;
        self.fenced_writes_refused += other.fenced_writes_refused;
        self.lost += other.lost;
        self.leaders_observed += other.leaders_observed;
    }
}

/// Counters of the gRPC proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ProxyCounters {
    pub watchers_created: u64,
    /// The number of ticks at which the proxy had a shared feed.
    pub watchers_shared: u64,
    pub progress_answers: u64,
    pub upstreams_broken: u64,
    pub streams_ended: u64,
    pub restarts: u64,
    pub cache_hits: u64,
}

impl ProxyCounters {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        self.watchers_created += other.watchers_created;
        self.watchers_shared += other.watchers_shared;
        self.progress_answers += other.progress_answers;
        self.upstreams_broken += other.upstreams_broken;
        self.streams_ended += other.streams_ended;
        self.restarts += other.restarts;
        self.cache_hits += other.cache_hits;
    }
}
