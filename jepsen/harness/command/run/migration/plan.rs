//! Derives the settings and the ending of a migration from the seed.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use quorate_core::rng::Rng;

use crate::run::{Flags, election_timeout};

/// The choices that are made before the cluster starts. The choices within each step come from the operator's generator.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(super) etcd: PathBuf,
    pub(super) quorate: PathBuf,
    /// The cluster version that `etcd` decides on, such as `3.6.0`.
    pub(super) cluster_version: String,
    pub(super) voters: usize,
    pub(super) canary: Option<Canary>,
    pub(super) ending: Ending,
    pub(super) forbids_unplanned_switch: bool,
    pub(crate) has_peer_tls: bool,
    /// Whether the members keep so few entries that a member which was down needs a snapshot.
    has_short_log: bool,
    /// Whether etcd's leader compares the members' hashes, and raises an alarm if they differ.
    has_corruption_check: bool,
    pub(super) has_faults: bool,
    /// The time between two steps.
    pub(super) pause: Duration,
    pub(super) election_timeout: Duration,
}

/// A Quorate learner that joins before any voter is replaced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Canary {
    /// Whether it runs with `--learner-serves-all`, and clients use it.
    pub(super) has_clients: bool,
    /// Whether it stays in the cluster while the voters are replaced.
    pub(super) stays: bool,
}

/// How a migration ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// All voters are replaced.
    Complete,
    /// A fault hits the last etcd until Quorate takes the lead. That etcd must exit, and is then replaced too.
    LeftBehind,
    /// This many voters are replaced, and then go back to etcd.
    Back(usize),
    /// All voters are replaced, and then etcd is restored from a snapshot.
    Restore,
}

impl Ending {
    /// Consecutive seeds take the endings in turn, so that a short range of seeds goes back from every step.
    fn of(seed: u64, voters: usize) -> Self {
        let forward = [Self::Complete, Self::LeftBehind, Self::Complete, Self::Restore, Self::Complete];
        let all: Vec<Self> = forward.into_iter().chain((0..voters).map(Self::Back)).collect();
        all[(seed % all.len() as u64) as usize]
    }
}

impl Plan {
    /// Returns the plan for a migration from `etcd`. Fails if the flags do not allow a migration.
    pub(crate) fn new(etcd: &Path, flags: &Flags) -> anyhow::Result<Self> {
        let voters = usize::from(flags.nodes);
        ensure!(voters >= 3, "--from needs at least three members");
        ensure!(flags.server.len() == 1, "--from needs exactly one --server");
        let mut rng = Rng::new(flags.seed).split(u64::MAX);
        let ending = match Ending::of(flags.seed, voters) {
            Ending::LeftBehind if flags.calm => Ending::Complete,
            Ending::Restore if !etcdutl(etcd).exists() => {
                eprintln!("{} does not exist, so this migration does not go back", etcdutl(etcd).display());
                Ending::Complete
            }
            ending => ending,
        };
        let canary = Canary { has_clients: rng.chance(3, 4), stays: rng.chance(1, 3) };
        let has_canary = rng.chance(1, 3) || ending == Ending::Back(0);
        let may_forbid = rng.chance(1, 2);
        Ok(Self {
            etcd: etcd.to_owned(),
            quorate: flags.server[0].clone(),
            cluster_version: format!("3.{}.0", crate::version::of(etcd)?.0),
            voters,
            canary: has_canary.then_some(canary),
            ending,
            forbids_unplanned_switch: match ending {
                Ending::LeftBehind => false,
                // A fault could otherwise cause the switch, which closes this way back.
                Ending::Back(replaced) if 2 * replaced > voters => true,
                _ => may_forbid,
            },
            has_peer_tls: rng.chance(1, 3),
            has_short_log: rng.chance(1, 2),
            has_corruption_check: rng.chance(1, 2),
            has_faults: !flags.calm,
            pause: flags.pause,
            election_timeout: election_timeout(&flags.server_flags),
        })
    }

    /// Returns the flags that both etcd and Quorate get.
    pub(crate) fn server_flags(&self) -> Vec<String> {
        let prefix = if self.cluster_version == "3.5.0" { "--experimental-" } else { "--" };
        let mut flags = Vec::new();
        if self.has_short_log {
            flags.extend(["--snapshot-count=50".to_owned(), format!("{prefix}snapshot-catchup-entries=10")]);
        }
        flags.extend(self.has_corruption_check.then(|| format!("{prefix}corrupt-check-time=2s")));
        flags
    }

    /// Returns the flags that only a Quorate voter gets.
    pub(super) fn voter_flags(&self) -> Vec<String> {
        Vec::from_iter(self.forbids_unplanned_switch.then(|| "--forbid-unplanned-switch".to_owned()))
    }

    pub(super) fn etcdutl(&self) -> PathBuf {
        etcdutl(&self.etcd)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ending {
            Ending::Complete => write!(f, "replace all {} voters", self.voters),
            Ending::LeftBehind => write!(f, "leave the last of {} voters behind", self.voters),
            Ending::Back(replaced) => write!(f, "go back after {replaced} of {} voters", self.voters),
            Ending::Restore => write!(f, "go back through a snapshot after all {} voters", self.voters),
        }?;
        let options = [
            (self.canary.is_some_and(|canary| canary.has_clients), "canary with clients"),
            (self.canary.is_some_and(|canary| !canary.has_clients), "canary without clients"),
            (self.forbids_unplanned_switch, "unplanned switch forbidden"),
            (self.has_peer_tls, "peer TLS"),
            (self.has_short_log, "short log"),
            (self.has_corruption_check, "corruption check"),
        ];
        options.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, option)| write!(f, "; {option}"))
    }
}

fn etcdutl(etcd: &Path) -> PathBuf {
    etcd.with_file_name("etcdutl")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `ci/migration/online.sh` gives five members to the seeds that leave 2 when divided by 3.
    #[test]
    fn any_thirty_seeds_go_back_from_every_step_of_both_sizes() {
        for (first, voters) in (0..120).flat_map(|first| [(first, 3), (first, 5)]) {
            let seeds = (first..first + 30).filter(|seed| (seed % 3 == 2) == (voters == 5));
            let endings: Vec<Ending> = seeds.map(|seed| Ending::of(seed, voters)).collect();
            let expected = (0..voters).map(Ending::Back).chain([Ending::Complete, Ending::LeftBehind, Ending::Restore]);
            expected.for_each(|ending| assert!(endings.contains(&ending), "{first}.., {voters} voters: {ending:?}"));
        }
    }
}
