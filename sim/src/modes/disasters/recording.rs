//! Records a trial's own members, steps, messages and calls, so that the report of a failed trial shows them.

use bytes::Bytes;
use quorate_member::driver::Frame;
use quorate_member::rpc::Rpc;
use quorate_member::status::Status;

use super::cluster::Node;
use crate::devices::name::Roster;
use crate::devices::time::{MICRO, Nanos};
use crate::env::frames::describe_briefly;
use crate::env::member::CallId;
use crate::env::recorder::{Recorder, Recording};
use crate::env::timeline::{TimelineEvent, TrialTimeline};
use crate::plan::call::CallError;
use crate::plan::script;

/// The recording of one trial.
pub(super) struct TrialRecorder {
    recorder: Recorder,
    /// The time of the latest record. Much happens within one tick, so each record is a microsecond after the previous one.
    at: Nanos,
    /// The number of the trial's steps that are recorded.
    steps: usize,
}

impl TrialRecorder {
    pub(super) fn new() -> Self {
        Self { recorder: Recorder::new(Recording::FOR_VIEW), at: 0, steps: 0 }
    }

    /// Records the new steps, and the states of the nodes.
    pub(super) fn sample(&mut self, now: Nanos, nodes: &[Node], steps: &[String]) {
        self.at = now.max(self.at + MICRO);
        self.note_changes(nodes, steps);
    }

    fn note_changes(&mut self, nodes: &[Node], steps: &[String]) {
        let at = self.at;
        for step in steps.iter().skip(self.steps) {
            let text = format!("reaches this step: {step}");
            self.recorder.note(at, || TimelineEvent::Fault { text, members: 0, until: at });
        }
        self.steps = steps.len();
        let Some(timeline) = &mut self.recorder.timeline else { return };
        let Some(states) = &mut timeline.states else { return };
        for member in 0..nodes.len().max(states.machines()) {
            let node = nodes.get(member);
            states.sample_in_trial(at, member, node.map(|it| it.id), node.and_then(|it| it.process.as_ref()));
        }
    }

    /// Records the frames that node `from` has just sent.
    pub(super) fn note_frames(&mut self, from: usize, nodes: &[Node], frames: &[Frame]) {
        let at = self.at;
        for frame in frames {
            let Some(to) = nodes.iter().position(|node| node.id == frame.to) else { continue };
            let is_held = nodes[to].held.is_some();
            let arrives = (is_held || nodes[to].process.is_some()).then_some(at + MICRO);
            let text = format!("{}{}", if is_held { "(held back) " } else { "" }, describe_briefly(&frame.bytes));
            self.recorder.note(at, || TimelineEvent::Frame { from, to, arrives, text });
        }
    }

    pub(super) fn note_call(&mut self, member: usize, id: CallId, rpc: Rpc, bytes: &Bytes) {
        let CallId { client, call } = id;
        let text = script::describe(rpc, bytes);
        self.recorder.note(self.at, || TimelineEvent::RequestSent { client, call, member, text });
        self.recorder.note_arrival(self.at, member, id, rpc, bytes);
    }

    /// Records the answer to a call, or its timeout.
    pub(super) fn note_answer(&mut self, id: CallId, answer: Option<&Result<Bytes, Status>>) {
        let answer = answer.map(|answer| answer.clone().map_err(CallError::Status));
        if let Some(answer) = &answer {
            self.recorder.note_answer(self.at, id, answer);
        }
        self.recorder.note_end(self.at, id, answer.as_ref());
    }

    /// Ends the recording of a trial that has failed at time `now`, with a violation that has this `description`.
    pub(super) fn finish(
        mut self,
        now: Nanos,
        (nodes, steps): (&[Node], &[String]),
        roster: &Roster,
        (name, description): (&'static str, String),
    ) -> Option<TrialTimeline> {
        self.at = self.at.max(now);
        self.note_changes(nodes, steps);
        let mut timeline = self.recorder.timeline?;
        timeline.rename_members(roster);
        Some(TrialTimeline { name, description, failed_at: self.at, timeline })
    }
}
