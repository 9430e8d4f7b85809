//! Decides when a conversion may begin, from repeated surveys of the running cluster.

use std::time::Duration;

use super::{Majority, Obstacle};

/// A conversion begins once the reason for its wait has been absent for this long. Otherwise a brief stall of an etcd would
/// look like the loss of the majority, and would start the conversion.
const CONFIRMATION: Duration = Duration::from_secs(3);

/// The state of the wait before a conversion.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConversionWait {
    has_waited: bool,
    /// The time of the first survey after the last one that required a wait.
    clear_since: Option<Duration>,
}

/// The decision after one survey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Begin the conversion in spite of these obstacles, if there are any.
    Begin(Vec<Obstacle>),
    /// Wait because of these obstacles.
    Wait(Vec<Obstacle>),
    /// Survey the cluster again, because the reason for the wait has only just disappeared.
    Confirm,
}

impl ConversionWait {
    /// Decides on a survey that found `obstacles` and `majority`. `now` is the time on a monotonic clock.
    pub fn decide(&mut self, obstacles: Vec<Obstacle>, majority: Majority, now: Duration) -> Decision {
        let (blocking, ignored): (Vec<_>, Vec<_>) = obstacles.into_iter().partition(|it| majority.waits_for(it));
        if !blocking.is_empty() {
            *self = Self { has_waited: true, clear_since: None };
            return Decision::Wait(blocking);
        }
        if self.has_waited && now < *self.clear_since.get_or_insert(now) + CONFIRMATION {
            return Decision::Confirm;
        }
        Decision::Begin(ignored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Version;

    #[test]
    fn the_first_survey_decides_without_a_confirmation() {
        let decide = |obstacles: &[Obstacle], etcds, followers| {
            ConversionWait::default().decide(obstacles.to_vec(), Majority::of(etcds, followers, 5), Duration::ZERO)
        };
        let all = [Obstacle::OldCluster(Version::new(3, 4, 0)), Obstacle::Downgrade, Obstacle::V2Data];
        assert_eq!(decide(&[], 4, 0), Decision::Begin(vec![]));
        assert_eq!(decide(&all, 3, 0), Decision::Wait(all.to_vec()));
        assert_eq!(decide(&all, 2, 1), Decision::Wait(all[1..].to_vec()));
        assert_eq!(decide(&all[..1], 2, 1), Decision::Begin(all[..1].to_vec()));
        assert_eq!(decide(&all, 1, 1), Decision::Begin(all.to_vec()));
        assert_eq!(decide(&all, 0, 4), Decision::Begin(all.to_vec()));
    }

    #[test]
    fn a_brief_loss_of_the_majority_does_not_end_a_wait() {
        let (mut wait, obstacles) = (ConversionWait::default(), || vec![Obstacle::V2Data]);
        for (ms, majority, expected) in [
            (0, Majority::OfEtcd, Decision::Wait(obstacles())),
            (5000, Majority::Lost, Decision::Confirm),
            (7000, Majority::OfEtcd, Decision::Wait(obstacles())),
            (9000, Majority::Lost, Decision::Confirm),
            (11_999, Majority::Lost, Decision::Confirm),
            (12_000, Majority::Lost, Decision::Begin(obstacles())),
        ] {
            assert_eq!(wait.decide(obstacles(), majority, Duration::from_millis(ms)), expected, "at {ms} ms");
        }
    }
}
