//! Tells a state that lasts from the brief ones that every restart of a peer causes, so that only the former is logged.

use std::time::{Duration, Instant};

/// A state has lasted once it is still observed after this time.
const TIME_MIN: Duration = Duration::from_secs(3);

/// The recent observations of one state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lasting {
    /// The first and the latest observation since the last pause.
    observed: Option<(Instant, Instant)>,
}

impl Lasting {
    /// Records an observation. The state begins again if it was not observed for longer than `pause_max`. Returns true for the
    /// one observation with which the state [has lasted](Lasting::has_lasted).
    pub(crate) fn observe(&mut self, now: Instant, pause_max: Duration) -> bool {
        self.observed.take_if(|(_, latest)| now.duration_since(*latest) > pause_max);
        let had_lasted = self.has_lasted();
        self.observed = Some((self.observed.map_or(now, |(first, _)| first), now));
        self.has_lasted() && !had_lasted
    }

    /// Returns whether the state had lasted at its latest observation.
    pub(crate) fn has_lasted(&self) -> bool {
        self.observed.is_some_and(|(first, latest)| latest.duration_since(first) >= TIME_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_reported_once_after_it_has_lasted_without_a_pause() {
        let (start, mut state) = (Instant::now(), Lasting::default());
        let is_reported = |second: &u64| state.observe(start + Duration::from_secs(*second), Duration::from_secs(2));
        let reported = Vec::from_iter([0, 2, 5, 7, 8, 9, 20, 22, 24].into_iter().filter(is_reported));
        assert_eq!(reported, [8, 24]);
    }
}
