//! Runs the failover policy of `quoratectl` and the proxies ([`quorate_member::client`]) in front of simulated members.
//!
//! Each client writes, reads, holds a lease and watches. One client starts on each member, and one more uses all members in
//! turn, as the gRPC proxy does. A minority of the members then gets faults that last until the clients have finished. The
//! promises in `failover/oracle.rs` are checked in addition to the simulator's usual oracles.

mod client;
mod network;
mod oracle;

use std::sync::Arc;

use quorate_core::rng::Rng;
use quorate_member::client::Mode;

use self::client::Client;
use self::network::{CALLS_MAX, Network};
use self::oracle::Promises;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::modes::report::Recording;
use crate::oracles::Violation;
use crate::plan::schedule::Fault;
use crate::simulation::World;
use crate::simulation::embedding::embedded_setup;

/// The interval at which clients run.
const STEP: Nanos = 2 * MILLI;
/// The clients start at this time, when the cluster has formed.
const START: Nanos = 6 * SECOND;
/// How long the faults last. A lease that is not renewed expires within this time.
const FAULT_TIME: Nanos = 22 * SECOND;

/// A deliberate mistake in the use of the policy, which shows that the oracles work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// Every member that responds counts as current.
    TrustsConnections,
    /// Writes are repeated like reads.
    RepeatsWrites,
}

/// What the clients did in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Calls that succeeded.
    pub calls: u64,
    /// Attempts that the policy abandoned.
    pub abandoned: u64,
    /// Writes that ended with an unknown outcome.
    pub unknown_writes: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.calls += other.calls;
        self.abandoned += other.abandoned;
        self.unknown_writes += other.unknown_writes;
    }
}

/// Runs one seed.
///
/// # Errors
/// The first violation, and the faults that had been injected by then.
pub fn run(seed: u64, flaw: Option<Flaw>) -> Result<Counts, (Violation, Vec<Fault>)> {
    let mut faults = Vec::new();
    simulate(seed, flaw, &mut faults).map_err(|violation| (violation, faults))
}

fn simulate(seed: u64, flaw: Option<Flaw>, faults: &mut Vec<Fault>) -> Result<Counts, Violation> {
    let mut rng = Rng::new(seed);
    let members = if rng.chance(1, 4) { 5 } else { 3 };
    let mut setup = embedded_setup(seed, members, CALLS_MAX, Vec::new()).expect("the number of members is valid");
    // The majority must be complete, and have generous limits, so that it has no reason to refuse a call.
    (setup.late_start, setup.has_former_data) = (None, false);
    (setup.knobs.held_max, setup.knobs.apply_lag_max) = (1_000, 5_000);
    let mut network = Network::new(World::new(Arc::new(setup), Recording::default()));
    let strikes = START + 3 * SECOND + rng.below(3 * SECOND);
    let ends = strikes + FAULT_TIME;
    let mut promises = Promises::new(strikes);
    let mode = |number| if number < members { Mode::Sticky } else { Mode::RoundRobin };
    let mut clients: Vec<Client> =
        (0..=members).map(|n| Client::new(n, members, mode(n), rng.split(n as u64), flaw)).collect();
    for now in (START..ends).step_by(STEP as usize) {
        network.advance(now)?;
        if now >= strikes && faults.is_empty() {
            let first = rng.below(members as u64) as usize;
            for victim in (first..first + members / 2).map(|member| member % members) {
                faults.extend(draw_fault(&mut rng, victim, members, network.world.env.leader()));
            }
            faults.iter().for_each(|fault| network.world.inject_fault(now, *fault));
        }
        clients.iter_mut().try_for_each(|client| client.step(&mut network, &mut promises))?;
    }
    network.advance(ends)?;
    network.world.end_run(ends)?;
    Ok(promises.counts)
}

fn draw_fault(rng: &mut Rng, member: usize, members: usize, leader: Option<usize>) -> Vec<Fault> {
    let (span, others) = (FAULT_TIME, (0..members).filter(|other| *other != member));
    match rng.below(7) {
        0 => vec![Fault::Pause { member, span }],
        1 => vec![Fault::Kill { member, down: span }],
        2 => others.map(|from| Fault::Cut { from, to: member, span }).collect(),
        3 => others.map(|to| Fault::Cut { from: member, to, span }).collect(),
        // The member restarts without contact to the others, so it never finishes starting.
        4 => vec![Fault::Partition { side: 1 << member, span }, Fault::Kill { member, down: SECOND }],
        // How soon the cluster replaces a leader with a hung disk is not up to clients.
        5 if leader != Some(member) => vec![Fault::DiskStall { member, span }],
        _ => vec![Fault::Partition { side: 1 << member, span }],
    }
}
