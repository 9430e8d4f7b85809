//! Decides when a guard signals its program, and when it has finished.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::Order;
use super::program::Program;
use super::relay::{Listener, Reach, Relay, SPREAD};
use crate::session::deadlines::{Deadlines, now};

/// The time between SIGTERM and SIGKILL if the lock is already lost, or `lock` has died.
const LOST_GRACE: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for the descendants that an interrupted or killed program leaves behind.
const LEFTOVER_GRACE: Duration = Duration::from_secs(10);
/// How long such descendants are left alone after they have received a signal themselves. This is systemd's default timeout.
const CLEANUP_TIME: Duration = Duration::from_secs(90);
/// How often the guard looks at the descendants of an ended program.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the program has ended, with its wait status.
pub(super) enum Ending {
    /// A daemon that the program has started on purpose keeps running.
    ByItself(i32),
    /// A signal has asked the program to end, or has killed it.
    Interrupted(i32),
    /// The guard has stopped the program, or has not started it.
    Lost(Option<i32>),
}

/// The state of a guard whose program has started.
pub(super) struct Run {
    program: Program,
    deadlines: Deadlines,
    phase: Phase,
    relay: Relay,
    /// The latest signal that asks a program to end, with its reach and its time.
    interruption: Option<(i32, Reach, Duration)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The program has ended at this time, but it has left descendants behind.
    Lingering(Duration),
    /// The descendants have got SIGTERM, because a signal has ended the program.
    Clearing,
    /// All processes have got SIGTERM, because the lock is lost.
    Lost,
}

impl Run {
    pub(super) fn new(program: Program, deadlines: Deadlines) -> Self {
        Self { program, deadlines, phase: Phase::Running, relay: Relay::default(), interruption: None }
    }

    /// Records that `listener` has received `signal`.
    pub(super) fn report(&mut self, listener: Listener, signal: i32) {
        self.relay.report(now(), listener, signal);
    }

    pub(super) fn obey(&mut self, order: Order) {
        match order {
            Order::Extend(later) if !self.deadlines.terminate.is_zero() && self.phase != Phase::Lost => {
                self.deadlines = later;
            }
            Order::Extend(_) => {}
            Order::Signalled(signal) => self.report(Listener::Lock, signal),
            Order::Stop => self.deadlines = self.deadlines.stopping_within(LOST_GRACE),
        }
    }

    /// Returns when [`Run::advance`] must be called at the latest.
    pub(super) fn deadline(&self) -> Duration {
        let deadline = match self.phase {
            Phase::Running => self.deadlines.terminate,
            Phase::Lingering(_) => self.deadlines.terminate.min(now() + POLL_INTERVAL),
            Phase::Clearing | Phase::Lost => self.deadlines.kill,
        };
        self.relay.deadline().map_or(deadline, |decision| decision.min(deadline))
    }

    /// Does everything that is due. Returns the result once the guard has nothing left to wait for.
    pub(super) fn advance(&mut self) -> Option<Ending> {
        self.program.reap();
        while let Some((signal, reach)) = self.relay.decide(now()) {
            self.program.pass_on(signal, reach);
            if matches!(signal, SIGHUP | SIGINT | SIGQUIT | SIGTERM) {
                self.interruption = Some((signal, reach, now()));
            }
        }
        if matches!(self.phase, Phase::Running | Phase::Lingering(_)) && now() >= self.deadlines.terminate {
            self.phase = Phase::Lost;
            self.program.signal_all(Signal::TERM);
        }
        match (self.phase, self.program.status) {
            (Phase::Lost, status) => self.finish().then_some(Ending::Lost(status)),
            (_, None) => None,
            (Phase::Clearing, Some(status)) => self.finish().then_some(Ending::Interrupted(status)),
            (_, Some(status)) if self.program.processes().is_empty() => {
                Some(if self.is_by_itself(status) { Ending::ByItself(status) } else { Ending::Interrupted(status) })
            }
            (Phase::Running, Some(_)) => {
                self.phase = Phase::Lingering(now());
                None
            }
            (Phase::Lingering(since), Some(status)) => self.linger(since, status),
        }
    }

    /// Kills the processes once their time is up. Returns false while some of them may keep running.
    fn finish(&self) -> bool {
        let is_late = now() >= self.deadlines.kill;
        if is_late {
            self.program.signal_all(Signal::KILL);
        }
        is_late || self.program.processes().is_empty()
    }

    /// Whether the program, which has this wait status, has ended without a signal.
    fn is_by_itself(&self, status: i32) -> bool {
        self.interruption.is_none() && ExitStatus::from_raw(status).code().is_some()
    }

    /// Decides about the descendants of a program that has ended at the time `since`.
    fn linger(&mut self, since: Duration, status: i32) -> Option<Ending> {
        // After Ctrl-C, the program may end before `lock` has reported the signal.
        if now() < since + SPREAD || self.relay.deadline().is_some() {
            return None;
        }
        match self.interruption {
            _ if self.is_by_itself(status) => return Some(Ending::ByItself(status)),
            Some((signal, reach, at)) if now() < at + CLEANUP_TIME && self.program.is_handling(signal, reach) => {}
            _ => {
                self.phase = Phase::Clearing;
                self.deadlines = self.deadlines.stopping_within(LEFTOVER_GRACE);
                self.program.signal_all(Signal::TERM);
            }
        }
        None
    }
}
