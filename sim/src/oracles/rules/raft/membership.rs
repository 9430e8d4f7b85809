//! The rules for configuration changes, bootstrap and readmission. (Raft thesis §4;
//! `docs/internals/recovery-protocol.md`)

use quorate_core::entry::{Record, RecoveryState};
use quorate_core::raft::{Body, Input, TargetMembership, UNKNOWN_INCARNATION};
use quorate_core::{LogIndex, NodeId};

use super::durability::Durability;
use super::peers::{Peer, Peers};
use super::step::{Step, is_majority};
use crate::oracles::rules::{Check, require};

#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    target: TargetMembership,
    /// Whether the configuration had reached the target at the last check.
    is_reached: bool,
}

impl Changes {
    /// Checks a leader's step. `is_free` means that it has committed an entry of its term, and runs no transfer.
    pub(super) fn check(&mut self, step: &Step<'_>, peers: &Peers, replier: Option<NodeId>, is_free: bool) -> Check {
        if let Input::SetMembership(target) = step.input {
            (self.target, self.is_reached) = (target.clone(), false);
        }
        let (old, new) = (step.config, &step.after.config);
        let is_changed = step.raft.config_index() != step.before.config_index;
        if !is_free || step.before.config_index > step.after.commit {
            return require(
                !is_changed,
                "a configuration waits for the previous one, the term's first commit and a transfer",
            );
        }
        if !old.outgoing.is_empty() {
            let is_left = new.outgoing.is_empty() && (&new.voters, &new.learners) == (&old.voters, &old.learners);
            return require(is_left, "a committed joint configuration is left at once");
        }
        if let Some((id, peer)) = replier.and_then(|id| Some((id, peers.get(id)?)))
            && peer.has_caught_up()
            && old.voters.get(&id).or_else(|| old.learners.get(&id)).is_some_and(|named| *named != peer.incarnation)
        {
            let renamed = old.members().map(|member| if member.0 == id { (id, peer.incarnation) } else { member });
            return require(new.members().eq(renamed), "a new incarnation is named as soon as it has caught up");
        }
        if is_changed || !self.is_reached {
            self.check_progress(step, peers)?;
        }
        require(!is_changed || old != new, "a new configuration differs from the previous one")
    }

    fn check_progress(&mut self, step: &Step<'_>, peers: &Peers) -> Check {
        let (old, new, target) = (step.config, &step.after.config, &self.target);
        let stays = |id: &NodeId| !target.removed.contains(id);
        let is_member = |id: &NodeId| new.voters.contains_key(id) || new.learners.contains_key(id);
        let usable = |member: (NodeId, _)| {
            let has_room = !step.raft.is_paused(member.0) && step.raft.can_take_entries(member.0);
            peers.counted(member).filter(|peer| peer.is_active(step) && has_room && !target.excluded.contains(&member))
        };
        let is_available =
            |member| usable(member).is_some() || (member == step.own() && !target.excluded.contains(&member));
        let keeps_up = |peer: &&Peer| peer.has_caught_up() && peer.matched.0 * 10 >= step.after.commit.0 * 9;
        let ready = |id: &NodeId| {
            usable((*id, *old.learners.get(id)?)).filter(keeps_up).filter(|_| target.voters.contains(id) && stays(id))
        };

        let is_known = |member: (_, _)| member.1 == UNKNOWN_INCARNATION || old.members().any(|it| it == member);
        require(
            new.members().all(is_known),
            "an incarnation is named only after it has answered a new round and caught up",
        )?;
        require(
            old.members().all(|(id, _)| is_member(&id) || !stays(&id)),
            "only removed members leave the configuration",
        )?;
        let has_all = target.voters.iter().chain(&target.learners).all(|id| is_member(id) || !stays(id));
        require(has_all && new.learners.keys().all(stays), "learners are added and removed at once")?;
        if new.voters == old.voters {
            let mut voters = old.voters.clone();
            voters.retain(|id, _| stays(id));
            voters
                .extend(old.learners.iter().filter(|(id, _)| ready(id).is_some_and(|peer| peer.flow.is_pipelining())));
            step.policies.expect(
                voters == old.voters || !is_majority(&voters, is_available),
                "voters change as soon as a majority of the new voters is available",
            );
        } else {
            require(new.outgoing == old.voters, "voters change through a joint configuration")?;
            require(
                new.voters.keys().all(|id| old.voters.contains_key(id) || ready(id).is_some()),
                "only a learner that keeps up and is not excluded is promoted",
            )?;
            require(is_majority(&new.voters, is_available), "a majority of the new voters is active and not excluded")?;
        }
        self.is_reached =
            target.voters.iter().all(|id| new.voters.contains_key(id)) && !target.removed.iter().any(is_member);
        Ok(())
    }
}

/// Checks the changes of a member's own recovery state, and its answers about that state.
pub(super) fn check_recovery(step: &Step<'_>, durability: &Durability) -> Check {
    let (state, written) = (step.after.recovery_state, durability.written_recovery_state());
    match step.received().map(|(from, message)| (from, message.incarnation, &message.body)) {
        Some((from, asker, Body::BootstrapQuery)) if state == written => {
            let is_answer = |body: &Body| matches!(*body, Body::BootstrapReply { to, recovery_state, .. } if (to, recovery_state) == (asker, state));
            let is_early = (state, step.after.term.0) == (RecoveryState::Normal, 0)
                && step.config.voters.get(&from) == Some(&UNKNOWN_INCARNATION);
            let is_removed = step.received().is_some_and(|(_, query)| query.is_normal)
                && step.config.members().all(|(member, _)| member != from);
            require(
                step.sent_to(from).any(is_answer) != (is_early || is_removed),
                "a bootstrap query is answered, unless a removed member asks, or an unnamed one before the first election",
            )?;
        }
        Some((
            from,
            _,
            &Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, is_bootstrap_peer: false },
        )) if to == step.own().1 && step.config.voters.contains_key(&from) && step.after.last == LogIndex(0) => {
            require(
                written == RecoveryState::Recovering
                    || (written == RecoveryState::Normal && (step.is_timer_due() || step.records().next().is_none())),
                "an empty member recovers if an established member does not know it",
            )?;
        }
        _ => {}
    }
    if written == RecoveryState::Bootstrapping && step.config.voters.len() > 1 && step.after.last == LogIndex(0) {
        step.policies.expect(
            step.raft.deadline() <= step.now + step.settings.heartbeat,
            "bootstrap queries are repeated at each heartbeat interval",
        );
    }
    let is_readmitted = || step.records().any(|record| matches!(record, Record::Identity(_)));
    if state == RecoveryState::Recovering && (written == state || is_readmitted()) {
        let committed = step.raft.config_at(step.after.commit).filter(|_| step.after.commit > LogIndex(0));
        let is_named = committed.is_some_and(|config| config.members().any(|member| member == step.own()));
        // A log that starts after its first entry looks like a restored one, whose configuration readmits no member.
        let may_wait = step.raft.log_start() == LogIndex(1) && !is_readmitted();
        require(
            may_wait || is_named == is_readmitted(),
            "recovery ends when a committed configuration names the incarnation",
        )?;
        require(
            !is_readmitted() || step.raft.vote().is_some(),
            "a readmitted member gives up its vote in the current term",
        )?;
    }
    Ok(())
}
