//! Runs the applier of a Quorate member, and one client's watch stream on it.

use quorate_core::command::Command;
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::{Blob, StreamId, replica, watch};
use quorate_member::applier::Input;
use quorate_member::applier::io::{Effects, Output};
use quorate_member::driver::io::Event;

use super::Quorate;
use crate::migration::clients::{MARKER, all_keys};
use crate::migration::counts::Count;
use crate::migration::process::{Action, Context, Process as _};
use crate::oracles::{Oracle, Verdict};

impl Quorate {
    /// Queues an input for the applier, after the oracles have checked its entries. On the member whose state must
    /// differ, it also alters the marker entry.
    pub(super) fn queue_for_applier(&mut self, mut input: Input, cx: &mut Context<'_>) -> Verdict {
        if let Input::Apply(entries) = &mut input {
            for entry in entries {
                cx.oracles.quorate_commits(cx.now, cx.id, entry)?;
                if cx.oracles.state.differing == Some(cx.id) {
                    change_marker(entry);
                }
            }
        }
        self.applier_inputs.push_back(input);
        Ok(())
    }

    pub(super) fn run_applier(&mut self, cx: &mut Context<'_>) -> Verdict {
        let mut effects = Effects::collecting_changes();
        if let Err(error) = self.applier.run_turn(cx.local, &mut self.applier_inputs, &mut effects) {
            return Err(Oracle::Backend.violation(format!("member {} cannot store its state: {error}", cx.id)));
        }
        if self.disk.is_forced {
            self.applied_alone(effects);
            return Ok(());
        }
        cx.oracles.state.check_changes(cx.now, cx.id, effects.changes.as_deref().unwrap_or_default())?;
        for output in effects.outputs() {
            match output {
                Output::Publish(published) => {
                    cx.oracles.state.check(cx.id, published.applied, (&published.view, &published.rows))?;
                    self.published = published;
                }
                Output::Respond(stream, response) => self.deliver(stream, &response, cx),
                Output::Report(input) => {
                    match &input {
                        replica::io::Input::Applied { applied, .. } => {
                            cx.oracles.leases.check_changes(cx.now, &applied.leases)?
                        }
                        replica::io::Input::Restored { index, hash, .. } => {
                            cx.out.push(Action::Note(format!("has installed a snapshot at {index}")));
                            cx.oracles.counts.add(Count::Snapshots, u64::from(!hash.has_started()));
                        }
                        _ => {}
                    }
                    self.events.push(Event::Input(input));
                }
                Output::Compacted(_) => {}
            }
        }
        self.applier_inputs.extend(effects.history.into_iter().map(|read| read.run()));
        Ok(())
    }

    /// Opens the watch stream while the member serves, and closes it otherwise. The client resumes where its last
    /// stream on this machine has ended, which may have been on etcd.
    pub(super) fn follow_gate(&mut self, cx: &mut Context<'_>) {
        if !self.is_serving() {
            self.close_watch(cx);
        } else if self.watch.is_none() {
            let (number, start) = cx.oracles.watches.open(cx.id);
            let (stream, range) = (StreamId(number as u64), Some(all_keys()));
            let (progress_notify, no_put, no_delete, prev_kv, fragment) = Default::default();
            let create =
                watch::Create { range, start, id: None, progress_notify, no_put, no_delete, prev_kv, fragment };
            self.applier_inputs
                .extend([watch::Input::Open(stream), watch::Input::Create(stream, create)].map(Input::Watch));
            self.watch = Some(number);
        }
    }

    fn close_watch(&mut self, cx: &mut Context<'_>) {
        if let Some(number) = self.watch.take() {
            cx.oracles.watches.close(cx.id);
            self.applier_inputs.push_back(Input::Watch(watch::Input::Close(StreamId(number as u64))));
        }
    }

    fn deliver(&mut self, stream: StreamId, response: &watch::Response, cx: &mut Context<'_>) {
        if self.watch == Some(stream.0 as usize) {
            cx.oracles.watches.receive(cx.id, response);
            self.applier_inputs.push_back(Input::Watch(watch::Input::Taken(stream, response.bytes())));
            if response.canceled {
                self.close_watch(cx);
            }
        }
    }
}

/// Changes the value if `entry` puts the key [`MARKER`], as a wrong translation would.
fn change_marker(entry: &mut Entry) {
    let Payload::Command(bytes) = &mut entry.payload else { return };
    let mut proposal: Proposal = codec::decode(bytes.0.clone()).expect("the store can read it, too");
    if let Operation::V3(Command::Put(put)) = &mut proposal.operation
        && put.key == Blob::from(MARKER)
    {
        put.value = Blob::from("different");
        *bytes = codec::encode(&proposal);
    }
}
