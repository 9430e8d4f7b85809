//! Decides when a member dials one of its streams again, and at which URL.

use std::time::Duration;

/// While an attempt gets no answer, up to this many connections are started, evenly spread over the dial timeout.
pub const ATTEMPTS_MAX: u32 = 8;
/// The first pause is short, because peers often start together.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// A stream that has lasted for [`RETRY_MAX`] is dialled again at once, and then after this pause. Followers conclude from
/// these attempts whether their leader is alive.
const REDIAL_MIN: Duration = Duration::from_millis(10);

/// How an attempt to dial has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialEnd {
    /// The stream was open for this long.
    Closed(Duration),
    /// The connection was refused, or was closed before the peer's hello. A dead process would explain that.
    Refused,
    /// The attempt has failed for another reason, such as a timeout, a name or a certificate.
    Failed,
}

/// The next attempt to dial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// The time to wait first.
    pub pause: Duration,
    /// The index among the peer's URLs.
    pub url: usize,
}

/// The recent attempts to dial one stream.
#[derive(Debug, Default)]
pub(super) struct Redial {
    /// The pause before the current attempt, or `None` during the first attempt.
    pause: Option<Duration>,
    url: usize,
    /// The URL of the latest stream.
    proven_url: Option<usize>,
    was_refused: bool,
    /// Whether a pause was cut short during this tick.
    has_hurried: bool,
}

impl Redial {
    pub(super) fn opened(&mut self) {
        self.proven_url = Some(self.url);
        self.was_refused = false;
    }

    /// Returns whether `end` is evidence that the peer's process has exited. A URL that never worked may just be wrong.
    pub(super) fn suggests_death(&self, end: DialEnd) -> bool {
        end == DialEnd::Refused && self.proven_url == Some(self.url)
    }

    pub(super) fn next(&mut self, end: DialEnd, urls: usize) -> Attempt {
        let has_lasted = matches!(end, DialEnd::Closed(time) if time >= RETRY_MAX);
        let pause = match (end, self.pause) {
            _ if has_lasted => Duration::ZERO,
            (DialEnd::Closed(_), _) | (_, None) => RETRY_MIN,
            (_, Some(pause)) => (pause * 2).clamp(REDIAL_MIN, RETRY_MAX),
        };
        self.url = (self.url + usize::from(!has_lasted)) % urls;
        self.pause = Some(pause);
        self.was_refused = end == DialEnd::Refused;
        Attempt { pause, url: self.url }
    }

    /// Returns whether to end the pause, now that the peer has connected and so must have started. That happens once per
    /// tick, because two members whose streams fail after the hello would otherwise dial each other without a pause.
    pub(super) fn hurry(&mut self) -> bool {
        self.was_refused && !std::mem::replace(&mut self.has_hurried, true)
    }

    pub(super) fn tick(&mut self) {
        self.has_hurried = false;
    }
}
