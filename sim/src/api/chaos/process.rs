//! Starts, stops and restarts one copy of the application.
//!
//! madsim's kill drops a node's tasks, which runs destructors that a killed process would never run. The main task
//! prevents that by leaking its future, but the tasks that it has spawned are out of our reach. With `Chaos::freeze_tasks`,
//! a kill therefore pauses the node forever, and the copy restarts on a new node that takes over the IP address.

use std::mem::ManuallyDrop;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;

use super::trial::{FirstPanic, now};
use super::{FaultKind, Node};
use crate::devices::time::{Nanos, SECOND};
use crate::simulation::nodes::next_ip;

/// A copy that has returned an error restarts after this time.
const RESTART_DELAY: Nanos = SECOND;

/// The result of a copy's main function.
type Exit = Result<(), String>;

/// The application's main function. Its future is boxed, because each wrapper would otherwise copy it on the stack.
pub(super) type Main = Arc<dyn Fn(Node) -> Pin<Box<dyn Future<Output = Exit>>> + Send + Sync>;

pub(super) struct Process {
    node: Node,
    main: Main,
    first_panic: FirstPanic,
    freezes_tasks: bool,
    state: State,
    /// The result of the main function, until the supervisor takes it.
    exit: Arc<Mutex<Option<Exit>>>,
    /// The copy's madsim nodes. All but the last are frozen.
    ids: Vec<NodeId>,
    ip: Option<Ipv4Addr>,
    is_cut_off: bool,
}

enum State {
    Running { id: NodeId, is_paused: bool },
    Down { until: Nanos },
    Finished,
}

impl Process {
    pub(super) fn new(node: Node, main: Main, first_panic: FirstPanic, freezes_tasks: bool) -> Self {
        Self {
            node,
            main,
            first_panic,
            freezes_tasks,
            exit: Arc::default(),
            state: State::Down { until: 0 },
            ids: Vec::new(),
            ip: None,
            is_cut_off: false,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. }) && self.exit.lock().expect("no holder panics").is_none()
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.state, State::Finished)
    }

    /// Applies the active faults, and starts the copy if it is due. Returns its result if it has just exited.
    pub(super) fn supervise(&mut self) -> Option<Exit> {
        let [kills, pauses, cuts_off] = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition]
            .map(|kind| self.node.ledger.lock().has(self.node.index, kind));
        if cuts_off != self.is_cut_off {
            self.is_cut_off = cuts_off;
            // The last messages of a killed process may still wait for the end of the partition.
            let (network, change) = (NetSim::current(), if cuts_off { NetSim::clog_node } else { NetSim::unclog_node });
            self.ids.iter().for_each(|id| change(&network, *id));
        }
        let exit = self.exit.lock().expect("no holder panics").take();
        if let Some(exit) = exit {
            self.kill();
            self.state = if exit.is_ok() { State::Finished } else { State::Down { until: now() + RESTART_DELAY } };
            return Some(exit);
        }
        match &mut self.state {
            State::Running { .. } if kills => self.kill(),
            State::Running { id, is_paused } if *is_paused != pauses => {
                *is_paused = pauses;
                if pauses { Handle::current().pause(*id) } else { Handle::current().resume(*id) }
            }
            State::Down { until } if *until <= now() && !kills && !pauses => self.start(),
            _ => {}
        }
        None
    }

    /// Stops all tasks of the copy, and frees its ports.
    pub(super) fn kill(&mut self) {
        let State::Running { id, .. } = self.state else { return };
        self.state = State::Down { until: 0 };
        self.node.ledger.lock().disconnect(self.node.index);
        if self.freezes_tasks {
            Handle::current().pause(id);
            NetSim::current().reset_node(id);
        } else {
            // madsim would drop paused tasks on the caller's node, where the tasks that their destructors spawn would run.
            Handle::current().resume(id);
            Handle::current().kill(id);
        }
    }

    fn start(&mut self) {
        let reused = self.ids.last().copied().filter(|_| !self.freezes_tasks);
        let id = reused.inspect(|id| Handle::current().restart(id)).unwrap_or_else(|| self.create_node());
        self.state = State::Running { id, is_paused: false };
    }

    fn create_node(&mut self) -> NodeId {
        let captured = (self.main.clone(), self.node.clone(), self.exit.clone(), self.first_panic.clone());
        let init = move || {
            let (main, node, exit, first_panic) = captured.clone();
            let run = async move {
                let result = ManuallyDrop::new(main(node)).as_mut().await;
                *exit.lock().expect("no holder panics") = Some(result);
            };
            async move {
                first_panic.catch(run).await;
                // madsim would drop the copy's other tasks if this task returned.
                Handle::current().pause(madsim::plugin::node());
                std::future::pending::<()>().await;
            }
        };
        let (index, ip) = (self.node.index, *self.ip.get_or_insert_with(next_ip));
        if let Some(previous) = self.ids.last() {
            NetSim::current().set_ip(*previous, next_ip().into());
        }
        let id = Handle::current().create_node().name(format!("copy {index}")).ip(ip.into()).init(init).build().id();
        if self.is_cut_off {
            NetSim::current().clog_node(id);
        }
        self.node.ledger.lock().copies.insert(id, index);
        self.ids.push(id);
        id
    }
}
