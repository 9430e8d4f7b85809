//! Describes a run's settings in the comments at the top of a schedule file.

use std::time::Duration;

use super::policies::Policies;
use super::{Churn, Contest, ControlPlane, Latencies, Mix, Setup};
use crate::devices::time::Nanos;

impl Setup {
    /// Returns the settings as comment lines of a schedule file.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        let Self { seed, members, clients, keys, .. } = self;
        let late_start = self.late_start.map(|delay| {
            let data = if self.has_former_data { ", with the data of a former cluster" } else { "" };
            format!("the last member starts {} late{data}", duration(delay))
        });
        let degraded_links = (!self.degraded_links.is_empty()).then(|| format!("{:?}", self.degraded_links));
        let settings = [
            ("fault classes", Some(format!("{:#}", self.classes))),
            ("operations", Some(operations(self.mix))),
            ("membership changes", self.churn.map(membership_changes)),
            ("lock or election", self.contest.map(contenders)),
            ("Kubernetes workload", self.control_plane.map(control_plane)),
            ("late start", late_start),
            ("cluster settings", Some(cluster_settings(&self.policies))),
            ("latencies", Some(latencies(self.latencies))),
            ("member settings (times in ns)", Some(format!("{:?}", self.knobs))),
            ("network (times in ns)", Some(format!("{:?}", self.network))),
            ("degraded links (times in ns)", degraded_links),
            ("monotonic clocks (start in ns, drift in ppm)", Some(format!("{:?}", self.clocks))),
            ("wall clock offsets (s)", Some(format!("{:?}", self.wall_clocks))),
            ("memory budget (times in ns)", self.budget.map(|budget| format!("{budget:?}"))),
            ("small disks (times in ns)", self.small_disks.map(|disks| format!("{disks:?}"))),
            ("gRPC proxy", self.proxy.map(|proxy| format!("{proxy:?}"))),
            ("archive", self.archive.map(|archive| format!("{archive:?}"))),
            ("v2 clients", self.v2_pause.map(|pause| format!("longest pause {}", duration(pause)))),
            ("failover clients", self.has_failover_clients.then(|| "on".into())),
        ];
        let mut lines = vec![format!("# seed {seed}: {members} members, {clients} clients, {keys} keys")];
        lines.extend(settings.map(|(label, text)| format!("# {label}: {}", text.as_deref().unwrap_or("none"))));
        if self.is_migration() {
            lines.extend(self.describe_migration());
        }
        lines.join("\n")
    }
}

fn duration(nanos: Nanos) -> String {
    format!("{:?}", Duration::from_nanos(nanos))
}

fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

fn operations(Mix { puts, ranges, deletes, txns, compactions, leases }: Mix) -> String {
    format!(
        "weights put {puts}, range {ranges}, delete {deletes}, txn {txns}, compaction {compactions}; \
         up to {leases}% of steps use leases"
    )
}

fn membership_changes(Churn { admins, machines, pause, strict, learners_max }: Churn) -> String {
    format!(
        "administrators {admins}, machines {machines}, mean pause {}, strict reconfiguration check {}, \
         learner limit {learners_max}",
        duration(pause),
        on_or_off(strict)
    )
}

fn contenders(Contest { contenders, is_election, pause }: Contest) -> String {
    let kind = if is_election { "election" } else { "lock" };
    format!("{kind}, contenders {contenders}, mean pause {}", duration(pause))
}

fn control_plane(ControlPlane { controllers, objects, page, pause, compaction }: ControlPlane) -> String {
    format!(
        "controllers {controllers}, object limit {objects}, page size {page}, mean pause {}, compaction interval {}",
        duration(pause),
        duration(compaction)
    )
}

fn cluster_settings(policies: &Policies) -> String {
    let Policies { auth, session_ttl, quota_bytes, auto_compaction, lease_bursts, uses_reference, .. } = *policies;
    format!(
        "authentication {}, session TTL {session_ttl:?}, quota {}, automatic compaction {}, lease bursts {}, \
         reference oracle {}",
        on_or_off(auth),
        quota_bytes.map_or("off".into(), |bytes| format!("{bytes} bytes")),
        auto_compaction.map_or("off".into(), |mode| format!("{mode:?}")),
        on_or_off(lease_bursts),
        on_or_off(uses_reference)
    )
}

fn latencies(Latencies { turn, sync, apply, restore, client }: Latencies) -> String {
    let [turn, sync, apply, restore, client] = [turn, sync, apply, restore, client].map(duration);
    format!("driver turn {turn}, log sync {sync}, apply {apply}, snapshot restore {restore}, client link {client}")
}
