//! Runs a member that was started with `--force-new-cluster`. Its log and its state are no longer the cluster's, so the
//! oracles see only its messages and its steps.

use quorate_core::{Instant, NodeId};
use quorate_etcd::adapter::io::Output;
use quorate_member::driver::Frame;

use super::directory::start_guest;
use super::guest::{Context, Guest, Input};
use super::quorate::receive;
use crate::devices::network::Lane;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::{Actions, Process};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::migration::place;

pub(super) struct Forced(Process);

impl Forced {
    /// Starts the member on a copy of its machine's disks, which keeps its log away from faults and oracles.
    pub(super) fn start(env: &Env, id: NodeId) -> Result<Self, Violation> {
        let machine = &env.machines[place(id)];
        let (disk, backends) = (machine.disk.copy(), machine.backends.copy());
        disk.heal();
        let process = start_guest(env, id, (&disk, &backends), machine.following.as_ref());
        process
            .map(Self)
            .map_err(|error| Oracle::Recovery.violation(format!("the forced {id:?} does not start: {error}")))
    }

    pub(super) fn follows_etcd(&self) -> bool {
        self.0.adapter_status().is_some()
    }
}

impl Guest for Forced {
    fn turn(&mut self, inputs: &mut Vec<Input>, cx: &mut Context<'_>) -> Verdict {
        for input in inputs.drain(..) {
            match input {
                Input::Packet(from, packet) => {
                    receive(&mut self.0, from, packet, cx.plan, cx.checks)
                        .into_iter()
                        .for_each(|reply| cx.send(from, reply));
                }
                Input::Event(Event::Frame { sender, bytes, .. }) => self.0.receive(sender, bytes),
                Input::Event(event) => cx.refuse(&event),
                Input::Stop => cx.exits = true,
                Input::Write(..) | Input::V2Put | Input::MoveLeader(_) => {}
            }
        }
        let mut actions = Actions::default();
        self.0.turn(cx.local, &mut actions);
        self.0.broken_rule.check(place(cx.id))?;
        actions.frames.into_iter().for_each(|frame| send_frame(frame, cx));
        for output in self.0.following.iter_mut().flat_map(|following| following.outputs.drain(..)) {
            match output {
                Output::Send(message) => {
                    return Err(Oracle::Harm.violation(format!("the forced {:?} sends {message:?}", cx.id)));
                }
                Output::Ask { to, question } => cx.ask(to, question),
                Output::Changed(_) | Output::SnapshotAck { .. } | Output::Stalemate(_) => {}
                Output::Hash | Output::Archive(_) | Output::Find(_) => unreachable!("the process performs {output:?}"),
            }
        }
        Ok(())
    }

    fn deadline(&self) -> Instant {
        if self.0.has_input() { Instant(0) } else { self.0.deadline() }
    }

    fn begin_sync(&mut self) -> bool {
        self.0.can_write().then(|| self.0.write().expect("this disk does not fail")).is_some()
    }

    fn finish_sync(&mut self, _: &mut Context<'_>) -> Verdict {
        self.0.synced(false).expect("this disk does not fail");
        Ok(())
    }

    fn can_apply(&self) -> bool {
        self.0.can_apply()
    }

    fn apply(&mut self, cx: &mut Context<'_>) -> Verdict {
        let result = self.0.apply(cx.local, usize::MAX, &mut Actions::default());
        result.map_err(|error| Oracle::Backend.violation(format!("{:?} cannot store its state: {error}", cx.id)))
    }
}

fn send_frame(Frame { to: receiver, bytes, .. }: Frame, cx: &mut Context<'_>) {
    let (from, sender) = (place(cx.id), cx.id);
    if let Some(to) = cx.env.machine_of(receiver)
        && let Some(at) = cx.env.network.send(cx.now, from, to, Lane::Frames, bytes.len()).first
    {
        let (epoch, clock) = (cx.env.machines[from].epoch, Box::default());
        cx.env.events.push(
            at,
            queue::frame(from, to, 0),
            Event::Frame { from, to, epoch, sender, receiver, bytes, clock },
        );
    }
}
