//! Handles what a member receives from its peers: frames, and the news that it was removed or excluded.

use bytes::Bytes;
use quorate_core::raft::succession::Streams;
use quorate_core::{Instant, NodeId};
use quorate_member::peer::link::Link;
use quorate_member::peer::{EXCLUSION_POLL_INTERVAL, Identity, REMOVED_DELAY};

use super::Host;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::event::{Event, LinkEvent, queue};
use crate::env::frames::{Summary, describe, describe_briefly};
use crate::env::machine::CrashKind;
use crate::env::member::Actions;
use crate::env::situations::Situation;
use crate::env::timeline::TimelineEvent;
use crate::nemesis::former_member::FormerMember;
use crate::nemesis::stragglers::awaits_admission;
use crate::oracles::lost_state::is_excluded_by_cluster;
use crate::oracles::{Oracle, Verdict};

impl Host<'_> {
    /// Delivers a frame to machine `to`, unless it was lost in flight.
    pub(crate) fn deliver(
        &mut self,
        now: Nanos,
        (from, to): (usize, usize),
        epoch: u64,
        (sender, receiver): (NodeId, NodeId),
        bytes: Bytes,
        clock: &[Nanos],
    ) -> Verdict {
        // A frame in flight is lost if its link was cut, and may be lost if its sender has died. The receiving machine
        // may also belong to another member by now.
        let is_another = self.env.machines[to].id != Some(receiver);
        if let Some(own) = self.env.machines[to].process.as_ref().filter(|_| is_another).map(|it| it.identity()) {
            let hello = Identity { member: sender, ..own }.hello(receiver, &[]);
            assert!(own.check_hello(&hello).is_err(), "{} accepts a stream that is meant for {receiver}", own.member);
        }
        if is_another || !self.env.network.is_open(from, to) || epoch < self.env.machines[from].frames_valid_since {
            self.env.trace.event(now, Kind::Network, to, from as u64, &[], || {
                format!("lost in flight from {from}", from = Name(from))
            });
            return Ok(());
        }
        let logs = self.env.trace.has_log();
        let text = if logs { describe(&bytes) } else { String::new() };
        self.env
            .trace
            .event(now, Kind::Input, to, from as u64, &bytes, || format!("<- {from} {text}", from = Name(from)));
        if self.env.machines[to].process.is_some() {
            self.env.recorder.note_frame(now, || TimelineEvent::FrameArrived {
                from,
                to,
                text: describe_briefly(&bytes),
            });
            let summary = Summary::of(&bytes);
            self.oracles.check_frame(self.env, now, to, sender, &summary)?;
            self.env.note_arrival((from, to), &summary);
            self.nemesis.lossy_requests.observe_arrival(self.env, now, from, &summary);
            self.nemesis.late_frames.after_receiving(self.env, now, to, &summary);
        }
        if let Some(process) = &mut self.env.machines[to].process {
            process.receive(sender, bytes);
            self.oracles.leadership.observe_message(now, to, sender);
            if let Some(reads) = &mut self.oracles.reads {
                reads.observe_frame(to, clock);
            }
            self.env.schedule_turns(now, to);
        } else if let FormerMember::Running(process, _) = &mut self.nemesis.former_member
            && to + 1 == self.env.setup.members
        {
            process.receive(sender, bytes);
        }
        Ok(())
    }

    /// Handles an event of a member's link, unless its process has restarted.
    pub(crate) fn run_link(
        &mut self,
        now: Nanos,
        member: usize,
        epoch: u64,
        peer: NodeId,
        event: LinkEvent,
    ) -> Verdict {
        let Some(id) = self.env.process_if(member, epoch).map(|process| process.identity().member) else {
            return Ok(());
        };
        match event {
            LinkEvent::Tick(due) => self.env.tick_link(now, due, member, peer),
            LinkEvent::Reset(stream) => self.env.close_stream(now, member, peer, stream),
            LinkEvent::FalseReport => self.env.with_process(now, member, |it| it.streams_changed(peer, Streams::DEAD)),
            LinkEvent::TrueReport => {
                let streams = self.env.transports.link(member, peer).map(Link::streams).unwrap_or_default();
                self.env.with_process(now, member, |process| process.streams_changed(peer, streams));
            }
            LinkEvent::Dial(kind) => {
                let is_removed = self.env.continue_dial(now, member, peer, kind);
                // During a migration, only etcd's word counts.
                if is_removed && !self.env.machines[member].removed && self.migration.is_none() {
                    self.learned_of_removal(now, member, id)?;
                }
            }
        }
        Ok(())
    }

    /// Handles a process's reports about removed members.
    pub(crate) fn handle_removals(&mut self, now: Nanos, machine: usize, actions: &mut Actions) -> Verdict {
        let id = self.env.machines[machine].id.expect("a running process belongs to a member");
        for gone in actions.removed_peers.drain(..) {
            self.oracles.membership.check_peer_removal(now, id, gone)?;
        }
        if std::mem::take(&mut actions.is_removed) {
            self.learned_of_removal(now, machine, id)?;
        }
        Ok(())
    }

    fn learned_of_removal(&mut self, now: Nanos, machine: usize, id: NodeId) -> Verdict {
        self.env.trace.event(now, Kind::Member, machine, id.0, &[], || "learns that it was removed".into());
        self.oracles.membership.check_removed(id, "was told that it is removed")?;
        self.env.machines[machine].removed = true;
        self.env.events.push((Instant(now) + REMOVED_DELAY).0, queue::NEMESIS, Event::Retire { member: machine, id });
        Ok(())
    }

    /// Lets a member that applies no entries ask its peers whether they have excluded its incarnation.
    pub(crate) fn ask_if_excluded(&mut self, now: Nanos, member: usize, epoch: u64) -> Verdict {
        let machine = &self.env.machines[member];
        let Some(process) = machine.process.as_ref().filter(|it| machine.epoch == epoch && it.polls_for_exclusion())
        else {
            return Ok(());
        };
        if !machine.paused && self.env.reached(member).any(|other| other.excludes(process)) {
            self.env.trace.event(now, Kind::Member, member, 0, &[], || "is told that it is excluded".into());
            return self.exclude_incarnation(now, member);
        }
        self.env.events.push(
            (Instant(now) + EXCLUSION_POLL_INTERVAL).0,
            queue::NEMESIS,
            Event::AskIfExcluded { member, epoch },
        );
        Ok(())
    }

    /// Checks that a member was right to conclude that its incarnation is excluded, and restarts it.
    pub(crate) fn exclude_incarnation(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &self.env.machines[member];
        let (Some(id), Some(process)) = (machine.id, &machine.process) else { return Ok(()) };
        // A member that a majority has started without may start over until it is readmitted.
        let is_uncounted = self.env.setup.late_start.is_some() && awaits_admission(self.env, member);
        if !machine.damage.may_be_excluded && !is_uncounted {
            let text = format!("{member} was excluded, although its state is correct", member = Name(member));
            self.oracles.suspicions.tolerate(Err(Oracle::State.violation(text)))?;
        }
        let incarnation = process.replica().raft().identity().incarnation;
        let is_named = process.published().view.excludes((id, incarnation));
        let is_over = is_named || (process.polls_for_exclusion() && is_excluded_by_cluster(self.env, id, incarnation));
        if !is_over && !is_uncounted && !self.env.machines[member].is_rolled_back {
            let text = format!("{member} was told that it is excluded, but no alarm names it", member = Name(member));
            self.oracles.suspicions.tolerate(Err(Oracle::Exclusion.violation(text)))?;
        }
        self.env.totals.incarnations_excluded += 1;
        self.env.situations.note_if(machine.damage.may_be_excluded, Situation::Exclusion);
        self.env.totals.stateless_excluded += u64::from(process.is_state_lost());
        let machine = &mut self.env.machines[member];
        // In half of the cases the member restarts before its peers notice.
        let span = if machine.rng.chance(1, 2) { 50 * MILLI } else { 2 * self.env.setup.knobs.election };
        let down = MILLI + machine.rng.below(span);
        self.env.kill(now, member, down, CrashKind::Process);
        let machine = &mut self.env.machines[member];
        (machine.damage.is_excluded, machine.is_normal) = (true, false);
        // The process may crash while it discards its log.
        let fate = &mut machine.rng.split(machine.epoch);
        if !self.env.is_healed && fate.chance(1, 2) {
            let crash = if fate.chance(2, 3) { CrashKind::Power } else { CrashKind::Process };
            machine.disk.set_crash_point(u32::try_from(fate.below(24)).expect("few changes"));
            machine.planned_crash = Some((crash, 100 * MILLI));
        }
        self.oracles.membership.observe_lost_disk(id);
        Ok(())
    }
}
