//! Runs the scenarios in `testdata/handover`. Each step is a list of commands. Its output has each handover and each new leader,
//! with the seconds since the step began, and then the results of the puts that have ended in the step.
//!
//! | Command | Effect |
//! |---|---|
//! | `members N` | Starts a cluster that member 1 leads. |
//! | `wait SECONDS` | Lets time pass. No other command does. |
//! | `priority ID N` | Sets a member's priority. |
//! | `sync ID MS`, `hang-applier ID`, `short ID` | Makes a member's syncs take this long, stops its applier, or fills its disk. |
//! | `diverge ID`, `damage ID` | Spoils a member's applied state. |
//! | `uplink ID KB` | Limits the kilobytes per second that a member can send. |
//! | `heal ID` | Ends a member's `sync`, `hang-applier`, `short` and `uplink`. |
//! | `unlink ID ID`, `link ID ID`, `cut ID`, `restart ID` | Cuts or repairs a link, cuts a member off, or restarts and reconnects it. |
//! | `puts ID N BYTES` | Starts this many puts per second from now on. |
//! | `bulk ID N BYTES` | Keeps this many puts in flight from now on. |
//! | `move ID`, `stop` | Asks the leader to hand over to a member, or to step down. |

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use quorate_core::raft::succession::Streams;
use quorate_core::replica::Handover;
use quorate_core::replica::io::{Input, Request};
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::{Instant, NodeId, RequestId};

use crate::links::{Links, is_message};
use crate::scenario::{happen_as_written, in_steps_with_commas};
use crate::support::{APPLIES, Cluster, SECOND, config, put};

/// A message takes up to this long, even without a limit on its uplink.
const TICK: Duration = Duration::from_millis(20);

/// The puts of one client.
#[derive(Clone, Copy)]
enum Load {
    PerSecond(u32),
    InFlight(usize),
}

#[derive(Default)]
struct Scene {
    cluster: Cluster,
    links: Links,
    priorities: BTreeMap<NodeId, u64>,
    /// The time that each slow disk needs for a sync, and when its next sync ends.
    syncs: BTreeMap<NodeId, (Duration, Instant)>,
    /// The load, the member that gets it, and the size of its values.
    load: Option<(Load, NodeId, usize)>,
    next_put: Instant,
    puts: Vec<RequestId>,
    succeeded: usize,
    failed: usize,
    leader: Option<NodeId>,
    handovers: BTreeMap<NodeId, Handover>,
    step_began: Instant,
    output: String,
}

impl Scene {
    fn ids(&self) -> Vec<NodeId> {
        self.cluster.members.keys().copied().collect()
    }

    fn start(&mut self, members: u64) {
        *self = Self { cluster: Cluster::with(members, config).elected(), ..Self::default() };
        self.cluster.allow_divergence();
        self.cluster.ask(self.cluster.leader(), Request::Transfer(NodeId(1)));
        self.cluster.run(3 * SECOND);
        for id in self.ids() {
            self.cluster[id].holds = is_message;
            self.connect(id, true);
        }
        self.leader = Some(NodeId(1));
        self.step_began = self.cluster.now;
    }

    fn link(&mut self, one: NodeId, other: NodeId, is_up: bool) {
        for (at, peer) in [(one, other), (other, one)] {
            _ = if is_up { self.links.broken.remove(&(at, peer)) } else { self.links.broken.insert((at, peer)) };
            self.cluster.step(at, Input::Streams { peer, streams: if is_up { Streams::OPEN } else { Streams::DEAD } });
        }
    }

    fn connect(&mut self, id: NodeId, is_up: bool) {
        for peer in self.ids().into_iter().filter(|peer| *peer != id) {
            self.link(id, peer, is_up);
        }
        self.cluster[id].replica.set_leader_priority(self.priorities.get(&id).copied().unwrap_or(0));
    }

    fn measure_disk(&mut self, id: NodeId, room: Room) {
        self.cluster.step(id, Input::DiskMeasured(Measurement { room, ..Measurement::default() }));
    }

    fn heal(&mut self, id: NodeId) {
        self.syncs.remove(&id);
        self.links.uplinks.remove(&id);
        self.cluster.resume_disk(id);
        self.cluster[id].holds = is_message;
        self.cluster.release(id);
        self.measure_disk(id, Room::Enough);
    }

    fn perform(&mut self, line: &str) {
        let words = Vec::from_iter(line.split_whitespace());
        let number = |at: usize| words[at].parse::<u32>().unwrap();
        let id = |at: usize| NodeId(number(at).into());
        match words[0] {
            "members" => self.start(number(1).into()),
            "wait" => (0..(number(1) * SECOND).as_millis() / TICK.as_millis()).for_each(|_| self.tick()),
            "priority" => {
                self.priorities.insert(id(1), number(2).into());
                self.cluster[id(1)].replica.set_leader_priority(number(2).into());
            }
            "sync" => {
                self.cluster[id(1)].slow_disk = true;
                let time = Duration::from_millis(number(2).into());
                self.syncs.insert(id(1), (time, self.cluster.now + time));
            }
            "hang-applier" => self.cluster[id(1)].holds = |it| is_message(it) || APPLIES(it),
            "short" => self.measure_disk(id(1), Room::Short),
            "diverge" => self.cluster[id(1)].hash_error = number(1).into(),
            "damage" => self.cluster.step(id(1), Input::Damaged),
            "uplink" => _ = self.links.uplinks.insert(id(1), number(2) as usize * 1_000),
            "heal" => self.heal(id(1)),
            "unlink" | "link" => self.link(id(1), id(2), words[0] == "link"),
            "cut" => self.connect(id(1), false),
            "restart" => {
                self.cluster.restart(id(1));
                self.connect(id(1), true);
            }
            "puts" => self.load = Some((Load::PerSecond(number(2)), id(1), number(3) as usize)),
            "bulk" => self.load = Some((Load::InFlight(number(2) as usize), id(1), number(3) as usize)),
            "move" => _ = self.cluster.ask(self.cluster.leader(), Request::Transfer(id(1))),
            "stop" => self.cluster.step(self.cluster.leader(), Input::StepDown),
            _ => panic!("unknown command: {line}"),
        }
    }

    fn tick(&mut self) {
        self.cluster.run(TICK);
        let now = self.cluster.now;
        for id in self.ids() {
            if let Some((time, end)) = self.syncs.get_mut(&id) {
                let is_idle = self.cluster[id].writes.is_empty();
                if is_idle || now >= *end {
                    *end = now + *time;
                    self.cluster.sync(id, usize::MAX);
                }
            }
            self.links.carry(&mut self.cluster, id, TICK);
            self.cluster[id].journal.clear();
        }
        self.run_load();
        self.report_changes();
    }

    fn run_load(&mut self) {
        for id in Vec::from_iter(self.puts.extract_if(.., |id| self.cluster.answer(*id).is_some())) {
            *(if self.cluster.has_succeeded(id) { &mut self.succeeded } else { &mut self.failed }) += 1;
        }
        let Some((load, member, bytes)) = self.load.filter(|_| self.cluster.now >= self.next_put) else { return };
        let pause = match load {
            Load::PerSecond(0) => return,
            Load::PerSecond(count) => SECOND / count,
            Load::InFlight(count) if self.puts.len() >= count => return,
            Load::InFlight(_) => TICK,
        };
        self.next_put = self.cluster.now + pause;
        self.puts.push(self.cluster.ask(member, put("k", vec![0; bytes])));
    }

    fn report_changes(&mut self) {
        let seconds = self.cluster.now.since(self.step_began).as_secs();
        for (id, member) in &self.cluster.members {
            if let Some(handover @ Handover { to, reason, .. }) = member.replica.last_handover()
                && self.handovers.insert(*id, handover) != Some(handover)
            {
                writeln!(self.output, "{seconds} s: {id} hands over to {to} ({reason:?})").unwrap();
            }
        }
        if let Some(leader) = self.cluster.find_leader()
            && self.leader.replace(leader) != Some(leader)
        {
            writeln!(self.output, "{seconds} s: {leader} leads").unwrap();
        }
    }

    fn end_step(&mut self) -> String {
        let (succeeded, failed) = (std::mem::take(&mut self.succeeded), std::mem::take(&mut self.failed));
        if succeeded + failed > 0 {
            writeln!(self.output, "{succeeded} puts succeed, {failed} fail").unwrap();
        }
        self.step_began = self.cluster.now;
        std::mem::take(&mut self.output)
    }
}

#[test]
fn scenarios_happen_as_written() {
    happen_as_written("handover", |text| {
        let mut scene = Scene::default();
        in_steps_with_commas(text, |commands| {
            commands.into_iter().for_each(|command| scene.perform(command));
            scene.end_step()
        })
    });
}
