//! Compares the members' own reports with the view from this client, for `doctor` and `status`.

use std::collections::BTreeMap;

use quorate_etcd::go::format_size;

use crate::cause::{Cause, MEMORY, SHRINK_INDEX};
use crate::cluster::{Answer, Cluster, Examined, Finding, Member, Records, disk_shortage, memory_shortage};
use crate::kind;
use crate::setup::{Peer, Setup};
use crate::{Page, placement, quotas};

/// Free inodes are low below this number and below a tenth of all, as in the alert `QuorateInodesLow`.
const INODES_MIN: f64 = 1000.0;
/// Memory is low from this share of a limit, as in the alert `QuorateMemoryNearLimit`.
const MEMORY_SHARE_MAX: f64 = 0.8;

/// The reports of the Quorate members that respond, by cluster ID and member ID.
pub struct Setups(pub BTreeMap<(u64, u64), Reported>);

/// One member's `/setup`, and the metrics about its resources.
pub struct Reported {
    setup: Setup,
    /// The free and the advised bytes on the member's disk.
    disk: Option<(f64, f64)>,
    /// The numbers of free inodes and of all inodes. Both are 0 if there is no limit.
    inodes: Option<(f64, f64)>,
    /// The held and the allowed bytes of memory, of the index and of the clients.
    memory: [Option<(f64, f64)>; 2],
    /// Whether the member leads, and its links cannot carry the writes.
    is_choked: bool,
    quotas: quotas::NearLimit,
}

impl Setups {
    /// Corrects the diagnosis of each member about which the reports know more.
    pub fn refine(&self, examined: &mut Examined, records: &Records) {
        for cluster in &mut examined.clusters {
            let reports = self.0.range((cluster.id, 0)..=(cluster.id, u64::MAX));
            // A member that is cut off may not know that the others have a leader.
            let has_leader = cluster.leader().is_some_and(|(leader, _)| leader != 0);
            cluster.data_loss =
                reports.clone().filter_map(|(_, it)| it.setup.data_loss.clone()).max().filter(|_| !has_leader);
            let lost_quorum = cluster.data_loss.as_ref().filter(|loss| loss.is_quorum_lost());
            for member in &mut cluster.members {
                if let (Some(loss), Err(cause @ Cause { kind: kind::STARTING | kind::NO_LEADER, .. })) =
                    (lost_quorum, &mut member.answer)
                {
                    *cause = loss.cause();
                }
                let Err(cause @ Cause { kind: kind::UNREACHABLE | kind::SILENT, .. }) = &mut member.answer else {
                    continue;
                };
                let seen = reports.clone().flat_map(|(_, it)| &it.setup.peers).filter(|peer| peer.id == member.id);
                let urls =
                    records.get(&(cluster.id, member.id)).map(|it| it.client_ur_ls.join(", ")).unwrap_or_default();
                // The connection to a hung member stays open for some seconds, so it proves nothing after a timeout.
                if cause.is_wrong_address() && seen.clone().any(|peer| peer.failure.is_none()) {
                    cause.kind = kind::SILENT;
                    cause.problem = format!("is connected to its peers, but its client URL {urls} {}", cause.problem);
                    "repeat this in 10 seconds, because the member may be stopping or stepping aside. If the problem \
                     persists, correct its --advertise-client-urls or --listen-client-urls"
                        .clone_into(&mut cause.advice);
                } else if urls.is_empty()
                    && let Some(mistake) = seen.filter(|peer| !peer.may_be_down()).find_map(Peer::cause)
                {
                    *cause = Cause { problem: format!("has not joined: the cluster {}", mistake.problem), ..mistake };
                }
            }
        }
    }

    /// Returns the problems that the members report about themselves.
    pub fn findings(&self, examined: &Examined) -> Vec<Finding> {
        let mut found = Vec::new();
        for (cluster, member) in members(examined) {
            let (Some(reported), Ok(answer)) = (self.0.get(&(cluster.id, member.id)), &member.answer) else { continue };
            let suffix = examined.suffix(cluster);
            let causes = broken_links(cluster, &reported.setup).chain(reported.setup.unused_client_certificate());
            for Cause { kind, problem, advice } in causes
                .chain(reported.low_margin(answer))
                .chain(reported.few_inodes())
                .chain(reported.low_memory(answer))
                .chain(reported.slow_links())
            {
                found.push(Finding { subject: member.label() + &suffix, kind, problem, advice });
            }
        }
        for cluster in &examined.clusters {
            let reports = self.0.range((cluster.id, 0)..=(cluster.id, u64::MAX));
            for Cause { kind, problem, advice } in quotas::causes(reports.map(|(_, reported)| &reported.quotas)) {
                found.push(Finding { subject: format!("cluster{}", examined.suffix(cluster)), kind, problem, advice });
            }
        }
        found
    }

    /// Returns the `--leader-priority` of a member, or 0 if that is unknown.
    pub fn leader_priority(&self, cluster: u64, member: u64) -> u64 {
        self.0.get(&(cluster, member)).map_or(0, |reported| reported.setup.leader_priority)
    }

    /// Whether a member reports that its vote does not count.
    pub(crate) fn lacks_vote(&self, cluster: u64, member: u64) -> bool {
        self.0.get(&(cluster, member)).is_some_and(|reported| reported.setup.lacks_vote)
    }

    /// Whether the member `from` has a connection that it has dialled to `to`. Returns `None` if that is unknown.
    pub(crate) fn connects(&self, cluster: u64, from: u64, to: u64) -> Option<bool> {
        let peer = self.0.get(&(cluster, from))?.setup.peers.iter().find(|peer| peer.id == to)?;
        Some(peer.failure.is_none())
    }

    /// Names a much better place for the leader of `cluster`. It is no finding, because the clients' place is unknown.
    pub(crate) fn placement_note(&self, cluster: &Cluster) -> Option<String> {
        let reports = self.0.range((cluster.id, 0)..=(cluster.id, u64::MAX));
        placement::note(cluster, &reports.map(|((_, member), reported)| (*member, &reported.setup)).collect())
    }

    /// Names the members with flags that have no effect. That can be intended, for example after a restore.
    pub fn notes(&self, examined: &Examined) -> Vec<String> {
        let mut notes = Vec::new();
        for (cluster, member) in members(examined) {
            let Some(Reported { setup, .. }) = self.0.get(&(cluster.id, member.id)) else { continue };
            let name = member.label();
            if setup.ignores_initial_cluster {
                notes.push(format!(
                    "{name} has existing data of its own cluster, so it ignores the other members in --initial-cluster."
                ));
            }
            if setup.is_displaced && !setup.peers.is_empty() {
                notes.push(format!(
                    "{name} has other peer URLs in its flags than in the member list. Correct its flags, or run member update."
                ));
            }
            if setup.has_unused_peer_certificate {
                notes.push(format!(
                    "{name} does not use TLS for peers: it has --peer-cert-file, but no https:// URL. To enable TLS, use \
                     https:// in its --listen-peer-urls, and change its peer URL with member update."
                ));
            }
        }
        notes
    }
}

impl Reported {
    /// Combines a member's setup with the figures on its page of metrics.
    pub fn new(setup: Setup, metrics: Option<&Page>) -> Self {
        let metric = |name: &str| metrics?.metric(name);
        let disk = metric("quorate_disk_free_bytes").zip(metric("quorate_disk_needed_bytes"));
        let bytes = |name, by| metric(&format!("quorate_memory_{name}_bytes{{by=\"{by}\"}}"));
        let memory = ["index", "clients"].map(|by| bytes("held", by).zip(bytes("limit", by)));
        let is_choked = metric("quorate_leader_choked").is_some_and(|value| value > 0.0);
        Self {
            setup,
            disk,
            memory,
            is_choked,
            quotas: metrics.map(quotas::near_limit).unwrap_or_default(),
            inodes: metric("quorate_disk_free_inodes").zip(metric("quorate_disk_inodes")),
        }
    }

    fn directory(&self) -> &str {
        if self.setup.data_dir.is_empty() { "its data directory" } else { &self.setup.data_dir }
    }

    fn low_margin(&self, answer: &Answer) -> Option<Cause> {
        let (free, advised) = self.disk.filter(|_| disk_shortage(&answer.status).is_none())?;
        let size = |bytes: f64| format_size((bytes as i64).unsigned_abs());
        (free < advised).then(|| Cause {
            kind: kind::DISK_MARGIN,
            problem: format!(
                "is running out of disk space: the disk of {} has {} free, and should have {}",
                self.directory(),
                size(free),
                size(advised)
            ),
            advice: format!("free at least {} on that disk, or enlarge it", size(advised - free)),
        })
    }

    fn low_memory(&self, answer: &Answer) -> impl Iterator<Item = Cause> {
        let [index, clients] = self.memory;
        let uses = [
            (
                index.filter(|_| memory_shortage(&answer.status).is_none()),
                "its keys, revisions and leases",
                SHRINK_INDEX,
            ),
            (clients, "connections, streams and watchers", "run top to find the client that holds them, or add memory"),
        ];
        uses.into_iter().filter_map(|(bytes, what, advice)| {
            let (held, limit) = bytes.filter(|(held, limit)| *held > limit * MEMORY_SHARE_MAX)?;
            let [held, limit] = [held, limit].map(|bytes| format_size((bytes as i64).unsigned_abs()));
            let problem = format!("is running out of memory: {what} take {held}, and the limit is {limit}");
            Some(Cause { kind: MEMORY, problem, advice: advice.to_owned() })
        })
    }

    fn slow_links(&self) -> Option<Cause> {
        self.is_choked.then(|| Cause {
            kind: kind::SLOW_LINK,
            problem: "leads, but cannot send the writes to the other members as fast as they arrive".to_owned(),
            advice: "if another member has a faster network, run move-leader. Otherwise add bandwidth, or write less"
                .to_owned(),
        })
    }

    fn few_inodes(&self) -> Option<Cause> {
        self.inodes.filter(|(free, all)| *free < INODES_MIN.min(all / 10.0)).map(|(free, _)| Cause {
            kind: kind::DISK_MARGIN,
            problem: format!("is running out of inodes: the disk of {} has {free} left", self.directory()),
            advice: "delete other programs' files on that disk, or enlarge it".to_owned(),
        })
    }
}

/// Returns every member with its cluster.
pub fn members(examined: &Examined) -> impl Iterator<Item = (&Cluster, &Member)> {
    examined.clusters.iter().flat_map(|cluster| cluster.members.iter().map(move |member| (cluster, member)))
}

/// Describes the failed connections to members that are running. Any other member has a finding of its own.
pub fn broken_links(cluster: &Cluster, setup: &Setup) -> impl Iterator<Item = Cause> {
    let is_running = |member: &&Member| {
        member.answer.as_ref().err().is_none_or(|cause| matches!(cause.kind, kind::STARTING | kind::LOST_QUORUM))
    };
    cluster.members.iter().filter(is_running).filter_map(|member| {
        let mut peer = setup.peers.iter().find(|peer| peer.id == member.id)?.clone();
        peer.name = member.label();
        peer.cause()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reported_before_its_limit() {
        let memory = [Some((80e6, 100e6)), Some((41e6, 50e6))];
        let reported = Reported { memory, ..Reported::new(Setup::default(), None) };
        assert_eq!(
            Vec::from_iter(reported.low_memory(&Answer::default()).map(|it| it.problem)),
            ["is running out of memory: connections, streams and watchers take 41 MB, and the limit is 50 MB"]
        );
    }

    #[test]
    fn a_low_margin_is_reported_until_the_member_is_short() {
        let mut answer = Answer::default();
        let advice = |free, answer: &Answer| {
            Reported { disk: Some((free, 250e6)), ..Reported::new(Setup::default(), None) }
                .low_margin(answer)
                .map(|it| it.advice)
        };
        assert_eq!(advice(250e6, &answer), None);
        assert_eq!(advice(220e6, &answer).unwrap(), "free at least 30 MB on that disk, or enlarge it");
        answer.status.errors.push("short of disk space".to_owned());
        assert_eq!(advice(100e6, &answer), None);
    }
}
