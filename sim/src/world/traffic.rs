//! Messages between members, and the requests that clients send them.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::format::codec;
use quorate_core::replica::{LeaderRequest, PeerMessage};
use quorate_core::{LeaseId, NodeId};

use super::World;
use super::event::{Event, queue};
use super::former_member::FormerMember;
use crate::call::{CallError, Rpc};
use crate::check::Verdict;
use crate::check::lease::Requester;
use crate::member::{CallId, ResumedCall};
use crate::network::Lane;
use crate::time::Nanos;
use crate::timeline::TimelineEvent;
use crate::trace::Kind;
use crate::wire;
use crate::workload::Token;

impl World {
    pub(super) fn deliver(
        &mut self,
        now: Nanos,
        (from, to): (usize, usize),
        epoch: u64,
        (sender, receiver): (NodeId, NodeId),
        bytes: Bytes,
        clock: &[Nanos],
    ) {
        // A cut link loses what is in flight, and so may the end of the sender's process. By now another member may be
        // assigned to the receiving machine.
        let is_another = self.machines[to].id != Some(receiver);
        if is_another || !self.network.is_open(from, to) || epoch < self.machines[from].frames_valid_since {
            self.trace.event(now, Kind::Network, to, from as u64, &[], || format!("lost in flight from {from}"));
            return;
        }
        let logs = self.trace.has_log();
        let text = if logs { describe(&bytes) } else { String::new() };
        self.trace.event(now, Kind::Input, to, from as u64, &bytes, || format!("<- {from} {text}"));
        if let Some(process) = &mut self.machines[to].process {
            if let Some((PeerMessage::LeaderRequest { request: LeaderRequest::KeepAlive(id), .. }, requester)) =
                lease_message(sender, &bytes)
            {
                self.leases.observe_renewal(to, requester, id);
            }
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
    }

    /// Sends a frame to the machine of `receiver`. A member that runs nowhere receives nothing.
    pub(super) fn send_frame(&mut self, now: Nanos, from: usize, receiver: NodeId, bytes: Bytes, bulk: bool) {
        if let Some((PeerMessage::LeaderReply { .. }, requester)) = lease_message(receiver, &bytes) {
            self.leases.observe_renewal_reply(now, from, &requester);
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
        if self.setup.classes.lossy_links {
            self.machines[to].late_replies.keep(&bytes, copy);
            for reply in self.machines[from].late_replies.take(&bytes) {
                self.events.push(now + 1, queue::frame(to, from, 2), reply);
            }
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
        let answer = process.finish(local, resumed);
        self.audit.observe_call_progress(call.client, call.call, member, local);
        if let Some((call, answer)) = answer {
            self.answer(now, member, call, answer)?;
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

/// The message in a frame about a lease, and who asked: the other member.
fn lease_message(other: NodeId, bytes: &Bytes) -> Option<(PeerMessage, Requester)> {
    // Few frames are about leases. The first byte tells most of them apart without decoding.
    let message =
        bytes.get(1).filter(|kind| LEASE_KINDS.contains(kind)).and_then(|_| codec::decode(bytes.clone()).ok())?;
    match message {
        PeerMessage::LeaderRequest { request_id, boot_id, .. }
        | PeerMessage::LeaderReply { request_id, boot_id, .. } => {
            Some((message, Requester::Member { id: other, boot_id, request_id }))
        }
        _ => None,
    }
}

/// The kinds of [`PeerMessage::LeaderRequest`] and [`PeerMessage::LeaderReply`], in the byte behind the version.
const LEASE_KINDS: [u8; 2] = [4, 5];

/// A frame in words, for logs.
fn describe(bytes: &Bytes) -> String {
    match codec::decode::<PeerMessage>(bytes.clone()) {
        Ok(PeerMessage::Raft(message)) => message.to_string(),
        Ok(PeerMessage::Snapshot(chunk)) => {
            format!(
                "Snapshot {:?} chunk {} of {} rows, last {}",
                chunk.snapshot,
                chunk.sequence,
                chunk.rows.len(),
                chunk.last
            )
        }
        Ok(other) => {
            let mut text = format!("{other:?}");
            text.truncate(300);
            text
        }
        Err(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Incarnation;

    use super::*;

    #[test]
    fn frames_about_leases_are_recognized() {
        let (request_id, boot_id) = (7, Incarnation(8));
        let requester = Requester::Member { id: NodeId(1), boot_id, request_id };
        let request = LeaderRequest::KeepAlive(LeaseId(9));
        let other = PeerMessage::ReadIndex { read: 4, boot_id };
        let (asks, replies) = (
            PeerMessage::LeaderRequest { request_id, boot_id, request },
            PeerMessage::LeaderReply { request_id, boot_id, reply: None },
        );
        let seen = |message| lease_message(NodeId(1), &codec::encode(message).0);
        assert_eq!(seen(&asks), Some((asks.clone(), requester)));
        assert_eq!(seen(&replies), Some((replies.clone(), requester)));
        assert_eq!(seen(&other), None);
    }
}
