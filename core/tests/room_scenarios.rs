//! Runs the scenarios in `testdata/room`. Each step is a list of commands, after which three seconds pass. Its output has the
//! answers, and then the members that are not healthy followers. All sizes are in MiB.
//!
//! | Command | Effect |
//! |---|---|
//! | `members N` | Starts a cluster that member 1 leads. Each has 1,000 free, a margin of 128, a store of 200 and an index of 10. |
//! | `free ID N`, `store ID N`, `index ID N`, `limit ID N` | Changes a measurement. The index has a limit of 64 at first. |
//! | `put ID`, `delete ID` | Sends a request. The put is too large for a small write. |
//! | `outrun` | Commits more entries than the leader keeps. |
//! | `cut ID`, `heal`, `wait SECONDS` | Cuts a member off, reconnects all, or lets time pass. |
//! | `damage ID` | Reports that the member's state is damaged on disk. |
//! | `rebuild ID` | Restarts a member without its data, as its driver does after an exclusion. |

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_core::command::Command;
use quorate_core::replica::io::{Input, Request};
use quorate_core::replica::space::{IndexUsage, Measurement, Room};
use quorate_core::request::{DeleteRangeRequest, KeyRange};
use quorate_core::{Incarnation, NodeId};

use crate::scenario::{happen_as_written, in_steps_with_commas};
use crate::support::{Cluster, MILLI, RESTORES, SECOND, command, config, put};

#[derive(Default)]
struct Scene {
    cluster: Cluster,
    sizes: BTreeMap<(NodeId, String), u64>,
    output: String,
}

impl Scene {
    fn start(&mut self, members: u64) {
        let with_short_log = |id| {
            let mut config = config(id);
            config.raft.catchup_entries = 10;
            config
        };
        self.cluster = Cluster::with(members, with_short_log).elected();
        self.cluster.ask(self.cluster.leader(), Request::Transfer(NodeId(1)));
        self.cluster.run(SECOND);
        (1..=members).for_each(|id| self.measure(NodeId(id)));
    }

    fn measure(&mut self, id: NodeId) {
        let bytes = |name: &str, usual: u64| self.sizes.get(&(id, name.into())).unwrap_or(&usual) << 20;
        let free_bytes = bytes("free", 1_000);
        let store_bytes = bytes("store", 200);
        let room = match free_bytes >> 20 {
            ..64 => Room::Full,
            64..128 => Room::Short,
            _ => Room::Enough,
        };
        let replaceable_bytes = Some(store_bytes);
        let disk = Measurement {
            room,
            free_bytes,
            needed_bytes: 128 << 20,
            store_bytes,
            replaceable_bytes,
            ..Measurement::default()
        };
        let index = IndexUsage { bytes: bytes("index", 10), limit_bytes: bytes("limit", 64), ..IndexUsage::default() };
        self.cluster.step(id, Input::DiskMeasured(disk));
        self.cluster.step(id, Input::IndexMeasured(index));
    }

    fn ask(&mut self, at: NodeId, request: Request) -> String {
        let id = self.cluster.ask(at, request);
        self.cluster.run(100 * MILLI);
        match self.cluster.answer(id) {
            Some(Ok(_)) => "ok".into(),
            Some(Err(error)) => format!("{error:?}"),
            None => "waits".into(),
        }
    }

    fn perform(&mut self, line: &str) {
        let words = Vec::from_iter(line.split_whitespace());
        let number = |at: usize| words[at].parse::<u64>().unwrap();
        let id = || NodeId(number(1));
        match words[0] {
            "members" => self.start(number(1)),
            "free" | "store" | "index" | "limit" => {
                self.sizes.insert((id(), words[0].into()), number(2));
                self.measure(id());
            }
            "put" | "delete" => {
                let delete =
                    Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key("k".into()), prev_kv: false });
                let answer = self.ask(id(), if words[0] == "put" { put("k", vec![0; 5_000]) } else { command(delete) });
                writeln!(self.output, "{line}: {answer}").unwrap();
            }
            "outrun" => (0..40).for_each(|_| assert_eq!(self.ask(self.cluster.leader(), put("k", "v")), "ok")),
            "cut" => _ = self.cluster.cut_off.insert(id()),
            "heal" => self.cluster.cut_off.clear(),
            "wait" => self.cluster.run(SECOND * number(1) as u32),
            "damage" => self.cluster.step(id(), Input::Damaged),
            "rebuild" => self.cluster.rebuild(id(), Incarnation(100)),
            _ => panic!("unknown command: {line}"),
        }
    }

    fn describe(&mut self) {
        let leader = self.cluster.leader();
        let alarms = Vec::from_iter(self.cluster[leader].store.view().alarms());
        let applied = self.cluster[leader].replica.applied_index();
        assert!(alarms.iter().all(|alarm| alarm.excluded().is_some()), "{alarms:?}");
        for (id, member) in &mut self.cluster.members {
            let status = member.replica.space_status();
            let state = format!("{:?}", status.state);
            let facts = [
                (*id == leader, "leads"),
                (status.state.is_aside(), state.split(' ').next().unwrap()),
                (status.is_short, "short of disk"),
                (status.lacks_memory, "short of memory"),
                (*id == leader && status.refuses_growth, "no quorum has room"),
                (member.count(RESTORES) > 0, "has installed a snapshot"),
                (member.replica.applied_index() < applied, "behind"),
                (alarms.iter().any(|alarm| alarm.member == *id), "excluded"),
                (alarms.iter().any(|alarm| !member.replica.is_exclusion_for_room(*alarm)), "reports corruption"),
            ];
            let facts = Vec::from_iter(facts.iter().filter(|(holds, _)| *holds).map(|(_, text)| *text));
            if !facts.is_empty() {
                writeln!(self.output, "{id}: {}", facts.join(", ")).unwrap();
            }
            member.journal.clear();
        }
    }
}

#[test]
fn scenarios_happen_as_written() {
    happen_as_written("room", |text| {
        let mut scene = Scene::default();
        in_steps_with_commas(text, |commands| {
            commands.into_iter().for_each(|command| scene.perform(command));
            scene.cluster.run(3 * SECOND);
            scene.describe();
            std::mem::take(&mut scene.output)
        })
    });
}
