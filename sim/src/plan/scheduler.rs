//! The choice between madsim and the simulator's own event queue.

use std::fmt;
use std::str::FromStr;

/// The runtime that fires the members' timers and carries their frames.
///
/// A seed has the same settings and scheduled faults on both, but different timing. To repeat a run, use the same scheduler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scheduler {
    /// Each member is a madsim node, on madsim's clock and network. A frame takes at least 2 ms. This is the default.
    #[cfg(madsim)]
    #[default]
    Madsim,
    /// The members run in one loop. This is faster, and a frame may take only microseconds. It is the only scheduler in a
    /// build without `--cfg madsim`.
    #[cfg_attr(not(madsim), default)]
    Queue,
}

impl fmt::Display for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Queue { "queue" } else { "madsim" })
    }
}

impl FromStr for Scheduler {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            #[cfg(madsim)]
            "madsim" => Ok(Self::Madsim),
            #[cfg(not(madsim))]
            "madsim" => Err("this build does not contain madsim: rebuild with RUSTFLAGS=\"--cfg madsim\"".into()),
            "queue" => Ok(Self::Queue),
            _ => Err("expected madsim or queue".into()),
        }
    }
}
