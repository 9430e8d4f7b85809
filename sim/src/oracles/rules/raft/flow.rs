//! The rules for the appends to one follower: probing, pipelining, flow control and resending. (Raft thesis §3.5,
//! §10.2.2)

use std::collections::VecDeque;

use quorate_core::raft::eviction::Reader;
use quorate_core::raft::{Body, Input, Output};
use quorate_core::{LogIndex, NodeId};

use super::step::{Step, size, term_at};
use crate::oracles::rules::{Check, require};

#[derive(Clone, Debug, Default)]
pub(super) struct Flow {
    /// The last heartbeat round that was sent.
    round: u64,
    /// The last index of the latest append.
    sent: LogIndex,
    /// The highest commit index that was sent.
    announced: LogIndex,
    /// The index before the entries of the outstanding probe, while the follower has acknowledged nothing.
    probe: Option<LogIndex>,
    /// The unacknowledged appends. It is `Some` from the acknowledgement of the latest append until a refusal or a loss.
    pipeline: Option<VecDeque<InFlight>>,
    pipeline_bytes: u64,
}

#[derive(Clone, Debug)]
struct InFlight {
    last: LogIndex,
    bytes: u64,
    /// The last heartbeat round before the append.
    round: u64,
}

impl Flow {
    pub(super) fn is_pipelining(&self) -> bool {
        self.pipeline.is_some()
    }

    /// Records that the leader has forgotten where the logs match.
    pub(super) fn restart(&mut self) {
        (self.pipeline, self.probe) = (None, None);
    }

    fn is_full(&self, step: &Step<'_>) -> bool {
        let messages = self.pipeline.as_ref().map_or(0, VecDeque::len) as u64;
        messages > 0
            && (messages >= step.settings.inflight_messages_max
                || self.pipeline_bytes >= step.settings.inflight_bytes_max)
    }

    /// Checks a leader's step, in which the match index of follower `to` has gone from `earlier` to `matched`.
    pub(super) fn check(
        &mut self,
        step: &Step<'_>,
        to: NodeId,
        reply: Option<&Body>,
        (earlier, matched): (LogIndex, LogIndex),
    ) -> Check {
        if step.raft.is_paused(to) {
            self.restart();
            step.policies.expect(
                !step.sent_to(to).any(|body| matches!(body, Body::Append { .. })),
                "a follower that has stepped aside gets no entries",
            );
        }
        if let Some(Body::Refused { prev_index, hint_index, .. }) = reply {
            self.check_refusal(step, to, (*prev_index, *hint_index), matched);
        }
        if matched < step.raft.log_start() {
            self.pipeline = None;
        } else if matched > earlier && matched >= self.sent && !step.raft.is_paused(to) {
            self.pipeline.get_or_insert_default().clear();
            (self.sent, self.pipeline_bytes) = (matched, 0);
        }
        while let Some(pipeline) =
            self.pipeline.as_mut().filter(|it| it.front().is_some_and(|first| first.last <= matched))
        {
            self.pipeline_bytes -= pipeline.pop_front().map_or(0, |first| first.bytes);
        }
        if step.outputs.iter().any(|output| matches!(output, Output::NeedsSnapshot { to: needy } if *needy == to)) {
            step.policies.expect(
                matched < step.raft.log_start(),
                "only a follower that needs compacted entries gets a snapshot",
            );
            self.probe = None;
        }
        self.probe.take_if(|_| matched > LogIndex(0));
        let mut may_probe = self.probe.is_none() || reply.is_some() || matches!(step.input, Input::SnapshotSent { .. });
        for body in step.sent_to(to) {
            match *body {
                Body::Heartbeat { round, commit } => {
                    let allowed =
                        earlier.min(matched).min(step.before.commit)..=earlier.max(matched).min(step.after.commit);
                    require(
                        allowed.contains(&commit),
                        "a heartbeat carries the commit index, limited to the match index",
                    )?;
                    (self.round, self.announced) = (round, self.announced.max(commit));
                }
                Body::Commit { commit } => {
                    require(commit == step.after.commit, "a leader announces its own commit index")?;
                    step.policies.expect(
                        commit > self.announced || !self.is_pipelining() || reply.is_some(),
                        "a commit index is announced once",
                    );
                    self.announced = commit;
                }
                Body::Append { prev_index, prev_term, ref entries, commit } => {
                    let (last, bytes) =
                        (entries.last().map_or(prev_index, |it| it.index), entries.iter().map(size).sum());
                    let is_true = term_at(step.raft, prev_index) == Some(prev_term) && commit == step.after.commit;
                    require(is_true, "an append carries the leader's preceding entry and commit index")?;
                    step.policies.expect(prev_index >= matched, "acknowledged entries are not sent again");
                    let bytes_max = step.settings.append_bytes_max;
                    let is_filled =
                        step.raft.entry(last.next()).is_none_or(|next| bytes > 0 && bytes + size(next) > bytes_max);
                    step.policies.expect(
                        is_filled && (entries.len() == 1 || bytes <= bytes_max),
                        "an append has as many entries as fit",
                    );
                    if matched == LogIndex(0) {
                        step.policies.expect(std::mem::take(&mut may_probe), "a leader sends one probe at a time");
                        self.probe = Some(prev_index);
                    }
                    self.check_pipelined(step, reply, (prev_index, matched));
                    if let Some(pipeline) = &mut self.pipeline {
                        pipeline.push_back(InFlight { last, bytes, round: self.round });
                        self.pipeline_bytes += bytes;
                    }
                    (self.sent, self.announced) = (last, commit);
                }
                _ => {}
            }
        }
        // A read from the disk follows the rules of the append that it prepares.
        let reads_after = step.reads_after(Reader::Follower(to));
        if let Some(prev) = reads_after {
            step.policies.expect(prev >= matched, "acknowledged entries are not read again");
            step.policies.expect(matched > LogIndex(0) || may_probe, "a leader sends one probe at a time");
            self.check_pipelined(step, reply, (prev, matched));
            (self.sent, self.probe) = (prev, None);
        }
        if self.is_pipelining() {
            step.policies.expect(
                self.sent == step.after.last || self.is_full(step) || reads_after.is_some(),
                "new entries are sent or read at once, while the window has room",
            );
            step.policies.expect(self.announced == step.after.commit, "a new commit index is announced at once");
        }
        Ok(())
    }

    fn check_refusal(&mut self, step: &Step<'_>, to: NodeId, (refused, hint): (LogIndex, LogIndex), matched: LogIndex) {
        let next = step
            .sent_to(to)
            .find_map(|body| if let Body::Append { prev_index, .. } = body { Some(*prev_index) } else { None })
            .or(step.reads_after(Reader::Follower(to)));
        if refused > matched && self.pipeline.take().is_some() {
            step.policies.expect(next == Some(matched), "a refusal restarts the pipeline at the match index");
        }
        if self.probe.take_if(|probe| *probe == refused).is_some() && hint >= step.raft.log_start() {
            step.policies.expect(
                next.is_some_and(|next| next <= hint),
                "a refused probe is followed at once by one at or before the hint",
            );
        }
    }

    fn check_pipelined(&mut self, step: &Step<'_>, reply: Option<&Body>, (prev, matched): (LogIndex, LogIndex)) {
        let Some(pipeline) = &mut self.pipeline else { return };
        if prev != self.sent {
            let kept = pipeline.partition_point(|it| it.last <= prev);
            let is_lost = matches!(reply, Some(&Body::HeartbeatReply { round, received, .. })
                if prev == received.max(matched) && pipeline.get(kept).is_some_and(|it| it.round < round));
            step.policies
                .expect(is_lost, "entries are sent in order, and again only if a later heartbeat finds them missing");
            self.pipeline = None;
        }
        step.policies.expect(!self.is_full(step), "appends stay within the in-flight limits");
    }
}
