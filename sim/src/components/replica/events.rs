//! Events in the life of a [`Group`] that take several steps, such as a restart or a repair by snapshot.

use std::sync::Arc;

use quorate_core::entry::{HardState, Recovered, RecoveryState};
use quorate_core::replica::io::Output;
use quorate_core::replica::{Config, Replica};
use quorate_core::{Generation, Incarnation, LogIndex};

use super::group::{Group, Node, empty_log, put};
use crate::components::Outcome;

/// The `catchup_bytes` of a group that uses [`Group::send_snapshot`].
pub(crate) const SHORT_LOG: u64 = 1_000;

impl Group {
    /// Returns the leader with the highest term.
    pub(crate) fn leader(&self) -> Outcome<usize> {
        let leaders = (0..self.nodes.len()).filter(|it| self.leads(*it));
        Ok(leaders.max_by_key(|it| self.status(*it).term).ok_or("no member leads")?)
    }

    /// Transfers the leadership to `member`.
    pub(crate) fn appoint(&mut self, member: usize) -> Outcome {
        self.transfer(self.leader()?, member);
        same!("the leader after a transfer", self.leader()?, member);
        Ok(())
    }

    /// Lets heartbeat intervals pass until `event` has happened, but at most 50 of them.
    pub(crate) fn wait_for(&mut self, event: &str, has_happened: impl Fn(&Self) -> bool) -> Outcome {
        for _ in 0..50 {
            if has_happened(self) {
                return Ok(());
            }
            self.run(self.nodes[0].replica.config().raft.heartbeat);
        }
        Err(format!("timed out waiting for {event}").into())
    }

    /// Isolates member 0 until the others have replaced it as the leader, and lets it catch up.
    pub(crate) fn depose(&mut self) -> Outcome {
        self.nodes[0].is_isolated = true;
        self.wait_for("an election", |group| group.leader().is_ok_and(|it| it != 0))?;
        self.nodes[0].is_isolated = false;
        self.wait_for("the former leader", |group| group.status(0).commit == group.status(1).commit)
    }

    /// Makes `member` miss more entries than member 0 keeps, and runs until it has restored a snapshot.
    pub(crate) fn send_snapshot(&mut self, member: usize) -> Outcome {
        self.nodes[member].is_isolated = true;
        (0..6).for_each(|_| _ = self.submit(0, put(1_000)));
        self.nodes[member].is_isolated = false;
        let restores = |group: &Self| group.count(member, |it| matches!(it, Output::Restore { .. }));
        let earlier = restores(self);
        self.wait_for("a snapshot", |group| restores(group) > earlier)?;
        same!("the restored index", self.nodes[member].replica.applied_index(), self.nodes[member].store.applied().0);
        Ok(())
    }

    /// Restarts a member that has applied its whole log. `adjust` changes its settings.
    pub(crate) fn restart(&mut self, member: usize, has_state: bool, adjust: impl FnOnce(&mut Config)) {
        let Node { replica, store, .. } = &mut self.nodes[member];
        let (mut config, status, (index, term)) = (next_boot(replica), replica.raft().status(), store.applied());
        adjust(&mut config);
        let log = Recovered {
            identity: replica.raft().identity().to_owned(),
            hard_state: HardState { term: status.term, vote: status.leader, commit: index },
            start_index: index,
            start_term: term,
            config: status.config.clone(),
            entries: Vec::new(),
            generation: Generation(0),
        };
        let (new, view) = (Replica::new(config, log, index, &store.leases(), store.members(), self.now), store.view());
        *replica = match has_state {
            true => new.with_state(view.revision(), view.alarms().collect(), view.feature_level()),
            false => new.without_state(),
        };
    }

    /// Restarts a member on an empty disk.
    pub(crate) fn wipe(&mut self, member: usize) {
        let (old, mut names) = (&self.nodes[member].replica, vec![Incarnation(0); self.nodes.len()]);
        names[member] = Incarnation(old.raft().identity().incarnation.0 / 3);
        let log = empty_log(member, &names, RecoveryState::Recovering);
        self.nodes[member] = Node::new(Replica::new(next_boot(old), log, LogIndex(0), &[], Arc::default(), self.now));
    }
}

fn next_boot(replica: &Replica) -> Config {
    Config { boot_id: Incarnation(replica.config().boot_id.0.wrapping_add(1)), ..replica.config().clone() }
}
