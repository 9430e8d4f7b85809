//! Runs the members' processes, as the server's threads and listeners would.
//!
//! [`Host`] gives a process its input, performs the process's outputs, and reports both to the oracles, the nemesis and
//! the final phase.

use crate::env::Env;
use crate::env::member::Actions;
use crate::final_phase::FinalPhase;
use crate::migration::Migration;
use crate::nemesis::Nemesis;
use crate::oracles::Oracles;

mod actions;
pub(crate) mod archive;
mod calls;
mod disk_space;
mod gate;
pub(crate) mod inquiry;
mod launch;
mod peers;
mod scrub;
mod start;
mod turns;
mod v2;

/// The parts of a simulation that a member's event can affect, borrowed for that event.
pub(crate) struct Host<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) oracles: &'a mut Oracles,
    pub(crate) nemesis: &'a mut Nemesis,
    pub(crate) final_phase: &'a mut FinalPhase,
    pub(crate) migration: Option<&'a mut Migration>,
    /// A reusable buffer for the outputs of a process. It is `None` while they are being performed.
    pub(crate) actions: &'a mut Option<Box<Actions>>,
}
