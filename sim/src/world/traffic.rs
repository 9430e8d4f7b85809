//! Messages between members, and the requests that clients send them.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::raft::{Body, Message, Role};
use quorate_core::replica::{LeaderRequest, PeerMessage};
use quorate_core::{LeaseId, NodeId};

use super::World;
use super::event::{Event, queue};
use super::former_member::FormerMember;
use super::frames::{Summary, describe};
use crate::devices::network::Lane;
use crate::env::member::{CallId, CallProgress, ResumedCall};
use crate::env::timeline::TimelineEvent;
use crate::oracles::Verdict;
use crate::oracles::lease::Requester;
use crate::plan::call::{CallError, Rpc};
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::time::{MILLI, Nanos, long_tail};
use crate::trace::Kind;

impl World {
    pub(super) fn deliver(
        &mut self,
        now: Nanos,
        (from, to): (usize, usize),
        epoch: u64,
        (sender, receiver): (NodeId, NodeId),
        bytes: Bytes,
        clock: &[Nanos],
    ) -> Verdict {
        // A cut link loses what is in flight, and so may the end of the sender's process. By now another member may be
        // assigned to the receiving machine.
        let is_another = self.machines[to].id != Some(receiver);
        if is_another || !self.network.is_open(from, to) || epoch < self.machines[from].frames_valid_since {
            self.trace.event(now, Kind::Network, to, from as u64, &[], || format!("lost in flight from {from}"));
            return Ok(());
        }
        let logs = self.trace.has_log();
        let text = if logs { describe(&bytes) } else { String::new() };
        self.trace.event(now, Kind::Input, to, from as u64, &bytes, || format!("<- {from} {text}"));
        self.check_frame(now, to, sender, &bytes)?;
        if let Some(process) = &mut self.machines[to].process {
            process.receive(sender, bytes);
            self.leadership.observe_message(now, to, sender);
            if let Some(reads) = &mut self.reads {
                reads.observe_frame(to, clock);
            }
            self.schedule_turns(now, to);
        } else if let FormerMember::Running(process, _) = &mut self.former_member
            && to + 1 == self.setup.members
        {
            process.receive(sender, bytes);
        }
        Ok(())
    }

    /// Shows a frame that arrives at machine `to` to the oracles, and lets old ones follow it.
    fn check_frame(&mut self, now: Nanos, to: usize, sender: NodeId, bytes: &Bytes) -> Verdict {
        let machine = &self.machines[to];
        let Some(process) = &machine.process else { return Ok(()) };
        match Summary::of(bytes) {
            Summary::Short(PeerMessage::LeaderRequest {
                request_id,
                boot_id,
                request: LeaderRequest::KeepAlive(id),
            }) => {
                self.leases.observe_renewal(to, Requester::Member { id: sender, boot_id, request_id }, id);
            }
            Summary::Short(PeerMessage::Raft(message)) => {
                let raft = process.replica().raft();
                if !process.has_input() && machine.next_sync.is_none() && !self.membership.is_removed(sender) {
                    self.terms.check_message(to, raft.status(), sender, &message)?;
                }
                if raft.status().role == Role::Leader {
                    let is_ready = !process.can_apply() && !machine.damage.is_unreliable();
                    self.replication.check_message(now, (to, raft, is_ready), sender, &message)?;
                }
            }
            Summary::Short(PeerMessage::SnapshotAck { snapshot, sequence: u64::MAX, .. }) => {
                self.replication.observe_lost_snapshot(to, sender, snapshot);
            }
            Summary::Chunk(chunk) if self.has_late_frames() => {
                let late = self.machines[to].late_frames.after_chunk(&chunk);
                self.deliver_late(now, to, late);
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether old frames arrive at bad moments: see `late_frames.rs`.
    pub(super) fn has_late_frames(&self) -> bool {
        self.setup.classes.lossy_links && !self.is_healed
    }

    /// These frames arrive at machine `to` right now, in their order.
    pub(super) fn deliver_late(&mut self, now: Nanos, to: usize, frames: Vec<Event>) {
        for (at, frame) in (now + 1..).zip(frames) {
            self.events.push(at, queue::member(to, 6), frame);
        }
    }

    /// Sends a frame to the machine of `receiver`. A member that runs nowhere receives nothing.
    pub(super) fn send_frame(&mut self, now: Nanos, from: usize, receiver: NodeId, bytes: Bytes, bulk: bool) {
        let summary = Summary::of(&bytes);
        match summary {
            Summary::Short(PeerMessage::LeaderReply { request_id, boot_id, .. }) => {
                self.leases.observe_renewal_reply(now, from, &Requester::Member { id: receiver, boot_id, request_id });
            }
            Summary::Short(PeerMessage::Raft(Message { body: Body::Stale, .. })) => {
                self.terms.observe_stale_sent(from, receiver)
            }
            Summary::Short(PeerMessage::Raft(Message {
                term, body: Body::VoteReply { granted: true, .. }, ..
            })) => {
                if let Some(voter) = self.machines[from].id {
                    self.votes.observe_vote(voter, receiver, term);
                }
            }
            Summary::Append => self.replication.observe_sent(from, receiver, None),
            Summary::Chunk(ref chunk) => self.replication.observe_sent(from, receiver, Some(chunk.snapshot)),
            _ => {}
        }
        let (Some(sender), Some(to)) = (self.machines[from].id, self.machine_of(receiver)) else { return };
        let lane = if bulk { Lane::Snapshot } else { Lane::Frames };
        let sent = self.network.send(now, from, to, lane, bytes.len());
        let logs = self.trace.has_log();
        let text = if logs { describe(&bytes) } else { String::new() };
        self.trace.event(now, Kind::Network, from, sent.first.unwrap_or(0), &bytes, || {
            format!("-> {to} {} {text}", if sent.first.is_some() { "sent" } else { "lost" })
        });
        self.note_frame(now, || TimelineEvent::Frame { from, to, arrives: sent.first, text: describe(&bytes) });
        let epoch = self.machines[from].epoch;
        let clock = self.reads.as_ref().map(|reads| reads.clock(now, from)).unwrap_or_default();
        self.totals.frames += 1;
        let copy = || Event::Frame { from, to, epoch, sender, receiver, bytes: bytes.clone(), clock: clock.clone() };
        if let Some(again) = sent.second {
            self.events.push(again, queue::frame(from, to, 2 + lane as usize), copy());
        }
        if self.has_late_frames() {
            let late = self.machines[to].late_frames.keep(from, &summary, copy);
            self.deliver_late(now, to, late.into_iter().collect());
            let late = self.machines[from].late_frames.after_sending(&summary);
            self.deliver_late(now, from, late);
        }
        if let Some(at) = sent.first {
            let frame = Event::Frame { from, to, epoch, sender, receiver, bytes, clock };
            self.events.push(at, queue::frame(from, to, lane as usize), frame);
        }
    }

    pub(super) fn finish_call(&mut self, now: Nanos, member: usize, epoch: u64, resumed: ResumedCall) -> Verdict {
        let local = self.machines[member].clock.read(now);
        let Some(process) = self.process_if(member, epoch) else {
            self.send_answer(now, resumed.call(), Err(CallError::Broken));
            return Ok(());
        };
        let call = resumed.call();
        let progress = process.finish(local, resumed);
        self.audit.observe_call_progress(call.client, call.call, member, local);
        match progress {
            CallProgress::Answered(answer) => self.answer(now, member, call, answer)?,
            CallProgress::Waiting => {}
            // As in `answer`: no client sees what a wrong state gives.
            CallProgress::Streaming(_) if self.is_diverged(member) || self.is_state_lost(member) => {
                self.answer(now, member, call, Err(Error::Stopped.into()))?;
            }
            CallProgress::Streaming(resumed) => {
                let at = now + 1 + long_tail(&mut self.machines[member].rng, 5 * MILLI);
                let event = Event::FinishCall { member, epoch, resumed: Box::new(resumed) };
                self.events.push(at, queue::member(member, 3), event);
            }
        }
        self.schedule_turns(now, member);
        Ok(())
    }

    pub(super) fn receive_request(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        rpc: Rpc,
        token: Option<Token>,
        bytes: Bytes,
    ) -> Verdict {
        let machine = &self.machines[member];
        let (local, wall) = (machine.clock.read(now), machine.wall.read(now));
        self.record_arrival(now, member, call, local);
        if let Some(reads) = &mut self.reads {
            reads.observe_call(now, member, call);
        }
        self.trace.event(now, Kind::Client, member, call.call, &bytes, || format!("{call:?} {rpc:?}"));
        match &mut self.machines[member].process {
            None => self.send_answer(now, call, Err(CallError::Refused)),
            Some(process) => {
                if rpc == Rpc::LeaseKeepAlive {
                    let request: pb::LeaseKeepAliveRequest = wire::message(bytes.clone());
                    self.leases.observe_renewal(member, Requester::of(call), LeaseId(request.id));
                }
                process.set_wall_clock(wall);
                process.call(local, call, rpc, token, bytes, self.actions.get_or_insert_default());
                self.perform_actions(now, member)?;
                self.schedule_turns(now, member);
            }
        }
        Ok(())
    }
}
