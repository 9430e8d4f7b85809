//! Schedules the actions of a control plane.

use std::time::Duration;

/// How often a kubelet renews its node's lease. (kubelet: a quarter of nodeLeaseDurationSeconds, 40)
const LEASE_RENEWAL: Duration = Duration::from_secs(10);
/// How often a kubelet writes its node's status although nothing has changed. (kubelet: nodeStatusReportFrequency)
const NODE_STATUS: Duration = Duration::from_secs(300);
/// The size of cluster for which churn is given. (Kubernetes: scalability thresholds)
const CHURN_NODES: u64 = 5000;
/// The number of writes for one pod: its creation, deletion, updates and events.
const WRITES_PER_POD: f64 = 12.0;

/// The load of a cluster of a given size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) nodes: u32,
    /// Pods created and deleted per second for every 5,000 nodes.
    pub(crate) churn: u32,
    /// The duration of the load.
    pub(crate) time: Duration,
    /// How often everything is listed.
    pub(crate) list_interval: Duration,
    /// How often history is compacted.
    pub(crate) compaction_interval: Duration,
    /// Consistent reads per second.
    pub(crate) reads: u32,
}

impl Load {
    /// Returns the approximate number of writes.
    pub(crate) fn writes(&self) -> u64 {
        let per_second = |count: u64, span: Duration| count as f64 / span.as_secs_f64();
        let nodes = u64::from(self.nodes);
        let updates = per_second(nodes, LEASE_RENEWAL) + per_second(nodes, NODE_STATUS);
        ((updates + per_second(self.pods().0, self.pods().1) * WRITES_PER_POD) * self.time.as_secs_f64()) as u64
    }

    /// Returns how many pods are created in what time. The same number is deleted.
    fn pods(&self) -> (u64, Duration) {
        (u64::from(self.nodes) * u64::from(self.churn), Duration::from_secs(2 * CHURN_NODES))
    }
}

/// An action of the control plane. Numbers count from 0 for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A kubelet renews the lease of its node.
    RenewLease(u32),
    /// A kubelet writes the status of its node.
    UpdateNode(u32),
    CreatePod,
    DeletePod,
    /// A client lists all objects of one kind.
    List(u64),
    /// A client makes a consistent read.
    Read(u64),
    Compact,
}

/// The actions of one kind: `count` of them in each `span`, evenly spaced.
#[derive(Clone, Copy, Debug)]
struct Timer {
    /// Builds an action from its number and the number of nodes.
    action: fn(u64, u32) -> Action,
    count: u64,
    span: Duration,
    done: u64,
}

impl Timer {
    /// Returns when the next action is due, relative to the start. The first action comes after half an interval.
    fn due(&self) -> Duration {
        let nanos = u128::from(2 * self.done + 1) * self.span.as_nanos() / u128::from(2 * self.count);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// All actions in the order in which they are due.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    timers: Vec<Timer>,
    nodes: u32,
}

impl Schedule {
    /// Returns the schedule for a load that lists `kinds` kinds of objects.
    pub(crate) fn new(load: &Load, kinds: u64) -> Self {
        let (pods, nodes) = (load.pods(), u64::from(load.nodes));
        let timer = |action, count, span| Timer { action, count, span, done: 0 };
        let mut timers = vec![
            timer(|n, nodes| Action::RenewLease(node(n, nodes)), nodes, LEASE_RENEWAL),
            timer(|n, nodes| Action::UpdateNode(node(n, nodes)), nodes, NODE_STATUS),
            timer(|_, _| Action::CreatePod, pods.0, pods.1),
            timer(|_, _| Action::DeletePod, pods.0, pods.1),
            timer(|n, _| Action::List(n), kinds, load.list_interval),
            timer(|n, _| Action::Read(n), load.reads.into(), Duration::from_secs(1)),
            timer(|_, _| Action::Compact, 1, load.compaction_interval),
        ];
        timers.retain(|timer| timer.count > 0);
        Self { timers, nodes: load.nodes }
    }

    /// Returns when the next action is due.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        self.timers.iter().map(Timer::due).min()
    }

    /// Takes the next action if it is due by `now`.
    pub(crate) fn take(&mut self, now: Duration) -> Option<(Duration, Action)> {
        let timer = self.timers.iter_mut().min_by_key(|timer| timer.due())?;
        let due = timer.due();
        (due <= now).then(|| {
            let action = (timer.action)(timer.done, self.nodes);
            timer.done += 1;
            (due, action)
        })
    }
}

/// Returns the node for this action, in round-robin order.
fn node(number: u64, nodes: u32) -> u32 {
    u32::try_from(number % u64::from(nodes)).expect("it is less than a u32")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(nodes: u32) -> Load {
        Load {
            nodes,
            churn: 20,
            time: Duration::from_secs(20),
            list_interval: Duration::from_secs(20),
            compaction_interval: Duration::from_secs(300),
            reads: 5,
        }
    }

    fn actions(nodes: u32, until: Duration) -> Vec<(Duration, Action)> {
        let mut schedule = Schedule::new(&load(nodes), 4);
        std::iter::from_fn(|| schedule.take(until)).collect()
    }

    #[test]
    fn every_node_renews_its_lease_every_ten_seconds() {
        let mut renewals = vec![Vec::new(); 30];
        for (due, action) in actions(30, Duration::from_secs(100)) {
            if let Action::RenewLease(node) = action {
                renewals[node as usize].push(due);
            }
        }
        for times in renewals {
            assert_eq!(times.len(), 10);
            assert!(times.windows(2).all(|pair| (pair[1] - pair[0]).as_millis().abs_diff(10_000) <= 1), "{times:?}");
        }
    }

    #[test]
    fn actions_come_in_order_and_at_their_rates() {
        let actions = actions(5000, Duration::from_secs(300));
        assert!(actions.is_sorted_by_key(|(due, _)| *due));
        let count = |wanted: fn(&Action) -> bool| actions.iter().filter(|(_, action)| wanted(action)).count();
        assert_eq!(count(|action| matches!(action, Action::UpdateNode(_))), 5000);
        // Ten created and ten deleted per second are a churn of 20.
        assert_eq!(count(|action| matches!(action, Action::CreatePod)), 3000);
        assert_eq!(count(|action| matches!(action, Action::DeletePod)), 3000);
        assert_eq!(count(|action| matches!(action, Action::List(_))), 4 * 15);
        assert_eq!(count(|action| matches!(action, Action::Read(_))), 5 * 300);
        assert_eq!(count(|action| matches!(action, Action::Compact)), 1);
    }

    #[test]
    fn nothing_is_due_before_its_time() {
        let mut schedule = Schedule::new(&load(1), 4);
        let first = schedule.next_due().unwrap();
        assert_eq!(schedule.take(first - Duration::from_nanos(1)), None);
        assert_eq!(schedule.take(first), Some((first, Action::Read(0))));
    }
}
