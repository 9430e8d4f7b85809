//! Decides whether the program has already received a signal that `lock` has received.
//!
//! A signal does not say to whom else it was sent, so two other processes listen too:
//!
//! | Sender | `lock` | The witness, in `lock`'s group | The guard, in a session of its own |
//! |---|---|---|---|
//! | `kill PID`, or `docker stop` | yes | no | no |
//! | a terminal, or `kill %1` | yes | yes | no |
//! | systemd | yes | yes | yes |
//!
//! The signal is then passed on as follows:
//!
//! | Sender | What `lock` does |
//! |---|---|
//! | `kill PID` or `docker stop` | It signals the program, but not its descendants. |
//! | a terminal, or `kill %1` | It signals the program's process group if that is separate, as under `timeout`. |
//! | systemd, which signals all processes | nothing |

use std::collections::BTreeMap;
use std::time::Duration;

/// How long a sender may take to signal all processes, and how long these may take to report that.
pub(super) const SPREAD: Duration = Duration::from_millis(250);
/// How long another process's report counts for a signal that `lock` reports later.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

/// A process that reports its signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Listener {
    Lock,
    Witness,
    Guard,
}

/// The processes to which a signal was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    LockAlone,
    /// The process group of `lock`.
    Group,
    /// `lock` and all its descendants.
    All,
}

/// The time of each report that no decision has used yet, by listener and signal.
#[derive(Debug, Default)]
pub(super) struct Relay(BTreeMap<(Listener, i32), Duration>);

impl Relay {
    /// Records a report. Signals that reach `lock` within [`SPREAD`] count as one, because `timeout` signals both its child and
    /// its group.
    pub(super) fn report(&mut self, now: Duration, listener: Listener, signal: i32) {
        let time = self.0.entry((listener, signal)).or_insert(now);
        if listener != Listener::Lock {
            *time = now;
        }
    }

    /// Returns when [`Relay::decide`] has its next result.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.oldest().map(|(reported, _)| reported + SPREAD)
    }

    /// Returns the next signal of `lock` whose reach is known.
    pub(super) fn decide(&mut self, now: Duration) -> Option<(i32, Reach)> {
        let (reported, signal) = self.oldest().filter(|(reported, _)| now >= *reported + SPREAD)?;
        let has_received =
            |listener| self.0.remove(&(listener, signal)).is_some_and(|at| at + REPORT_LIFETIME >= reported);
        let reach = match [Listener::Lock, Listener::Witness, Listener::Guard].map(has_received) {
            [_, true, true] => Reach::All,
            [_, true, false] => Reach::Group,
            // `pkill -f` can match both `lock` and the guard by their names.
            [_, false, _] => Reach::LockAlone,
        };
        Some((signal, reach))
    }

    fn oldest(&self) -> Option<(Duration, i32)> {
        let of_lock = self.0.iter().filter(|((listener, _), _)| *listener == Listener::Lock);
        of_lock.map(|((_, signal), reported)| (*reported, *signal)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::Listener::{Guard, Lock, Witness};
    use super::*;

    #[test]
    fn a_signal_reaches_as_far_as_the_reports_of_the_same_time_show() {
        let rows: [(&[_], Reach); 7] = [
            (&[(0, Lock, 15)], Reach::LockAlone),
            (&[(0, Lock, 15), (1, Guard, 15)], Reach::LockAlone),
            (&[(0, Lock, 15), (1, Witness, 2)], Reach::LockAlone),
            (&[(0, Witness, 15), (5_000, Lock, 15)], Reach::LockAlone),
            (&[(0, Lock, 15), (1, Lock, 15), (2, Witness, 15)], Reach::Group),
            (&[(0, Witness, 15), (500, Lock, 15)], Reach::Group),
            (&[(0, Lock, 15), (100, Guard, 15), (200, Witness, 15)], Reach::All),
        ];
        for (reports, reach) in rows {
            let mut relay = Relay::default();
            for &(ms, listener, signal) in reports {
                assert_eq!(relay.decide(Duration::from_millis(ms)), None);
                relay.report(Duration::from_millis(ms), listener, signal);
            }
            let deadline = relay.deadline().unwrap();
            assert_eq!(relay.decide(deadline), Some((15, reach)), "{reports:?}");
            // The next signal does not inherit these reports.
            relay.report(deadline, Lock, 15);
            assert_eq!(relay.decide(deadline + SPREAD), Some((15, Reach::LockAlone)));
            assert_eq!(relay.deadline(), None);
        }
    }
}
