//! Describes the released faults in plain words.

use super::Fault;
use crate::devices::network::LinkSelector;

impl Fault {
    /// Describes the fault without its duration.
    pub(crate) fn explain(self) -> String {
        let members =
            Vec::from_iter((0..u64::BITS).filter(|it| self.members() >> it & 1 == 1).map(|it| it.to_string()));
        let list = members.join(", ");
        let of = |text: &str| format!("Member {list} {text}");
        let links = |LinkSelector { from, to }| {
            let end = |word, end: Option<usize>| end.map_or(String::new(), |member| format!(" {word} member {member}"));
            format!("Messages{}{}", end("from", from), end("to", to))
        };
        match self {
            Self::Kill { .. } => of("crashes and is down"),
            Self::Upgrade { level, .. } => of(&format!("gets a build of feature level {level} and is down")),
            Self::Power { .. } => of("loses power"),
            Self::Wipe { .. } => of("loses its disk and is down"),
            Self::LogBitRot { .. } => of("gets a damaged log and is down"),
            Self::Divergence { .. } => of("applies its next put incorrectly"),
            Self::StateBitRot { .. } => of("finds damage in its database"),
            Self::LoseState { .. } => of("loses its database and is down"),
            Self::Blackout { .. } => "All members lose power".into(),
            Self::Pause { .. } => of("is paused"),
            Self::Partition { .. } if members.len() == 1 => of("is cut off"),
            Self::Partition { .. } => format!("Members {list} are cut off from the rest"),
            Self::Cut { from, to, .. } => format!("Member {from} cannot reach member {to}"),
            Self::LossyLinks { links: it, .. } => links(it) + " may be lost, repeated or late",
            Self::Throttle { links: it, bandwidth, .. } => {
                format!("{} are limited to {} kB/s", links(it), bandwidth / 1_000)
            }
            Self::SlowDisk { factor, .. } => of(&format!("syncs {factor} times more slowly")),
            Self::DiskStall { .. } => of("cannot sync"),
            Self::SlowApply { factor, .. } => of(&format!("applies entries {factor} times more slowly")),
            Self::DiskError { operation, .. } => {
                of(&format!("gets an error from its next {operation:?}").to_lowercase())
            }
            Self::DiskFull { .. } => of("has a nearly full disk"),
            Self::CrashPoint { .. } => of("will crash during a later write"),
            Self::ClockRate { ppm, .. } => format!("The clock of member {list} drifts by {:.1}%", ppm as f64 / 1e4),
            Self::WallClock { by, .. } => format!("The wall clock of member {list} jumps by {by} s"),
            Self::DisruptLeaders { .. } => "Each new leader gets a fault".into(),
            Self::IsolateLeaders { .. } => "Each new leader is cut off".into(),
            Self::DisruptTransitions { .. } => "Members get faults as they join or load a snapshot".into(),
            Self::Transfer { .. } => format!("The leadership is moved to or from member {list}"),
            Self::Straggler { impairment, .. } => of(&format!("will stay {impairment} when the others are healed")),
        }
    }
}
