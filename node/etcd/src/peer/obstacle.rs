//! The reasons why a running etcd cluster cannot be migrated online. The server checks them before it changes
//! anything, and `quoratectl migrate status` reports them.

use super::Version;

/// The fewest voters that keep their quorum while one of them is replaced.
pub const VOTERS_MIN: usize = 3;

/// The facts about a running cluster on which a migration depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The name and the version of each etcd member that answered.
    pub etcd_members: Vec<(String, Version)>,
    /// The cluster's version, if it is decided.
    pub cluster_version: Option<Version>,
    /// Whether a downgrade is in progress.
    pub is_downgrading: bool,
    /// The number of voters.
    pub voters: usize,
}

/// A reason why Quorate cannot join a running etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Obstacle {
    #[error("etcd is too old: member {member} runs {version}; upgrade it to {needed} or later")]
    TooOld { member: String, version: Version, needed: Version },
    #[error("etcd is too new: member {member} runs {version}, and this version of Quorate follows only 3.5 to 3.7")]
    TooNew { member: String, version: Version },
    #[error("etcd is too old: the cluster version is {0}; finish the upgrade to 3.5 or later")]
    OldCluster(Version),
    #[error("a downgrade is in progress; finish it, or run `quoratectl downgrade cancel`")]
    Downgrade,
    #[error("too few voters: the cluster has {0}, and needs {VOTERS_MIN} to keep its quorum while one is replaced")]
    TooFewVoters(usize),
    #[error("etcd has data of the v2 API, which a rolling move does not support")]
    V2Data,
}

/// Which of the running voters form a majority without the member that is being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Majority {
    /// The etcd members alone.
    OfEtcd,
    /// The etcd members together with the Quorate members that follow them.
    Mixed,
    /// There is no majority, so the outage has begun.
    Lost,
}

impl Majority {
    /// Returns the majority in a cluster of `voters`, of which `etcds` run etcd and `followers` follow etcd.
    #[must_use]
    pub fn of(etcds: usize, followers: usize, voters: usize) -> Self {
        match etcds {
            _ if 2 * etcds > voters => Self::OfEtcd,
            1.. if 2 * (etcds + followers) > voters => Self::Mixed,
            _ => Self::Lost,
        }
    }

    /// Returns whether a conversion must wait because of `obstacle`. During an outage, waiting would only prolong it.
    ///
    /// A mixed majority does not wait because of a version. Its Quorate members have already ignored that version in an
    /// offline migration, which must end once a majority runs Quorate.
    #[must_use]
    pub(crate) fn waits_for(self, obstacle: &Obstacle) -> bool {
        match self {
            Self::OfEtcd => true,
            Self::Mixed => matches!(obstacle, Obstacle::Downgrade | Obstacle::V2Data),
            Self::Lost => false,
        }
    }
}

impl Survey {
    /// Returns the reasons why a Quorate learner cannot join.
    #[must_use]
    pub fn obstacles_for_learner(&self) -> Vec<Obstacle> {
        self.obstacles(|_| Version::OLDEST)
    }

    /// Returns the reasons why a voter cannot be replaced by Quorate while the cluster serves.
    #[must_use]
    pub fn obstacles_for_voter(&self) -> Vec<Obstacle> {
        let mut obstacles = self.obstacles(|version| version.first_for_voters().unwrap_or(version));
        obstacles.extend((self.voters < VOTERS_MIN).then_some(Obstacle::TooFewVoters(self.voters)));
        obstacles
    }

    /// `needed` returns the oldest acceptable release of a minor version that Quorate follows.
    fn obstacles(&self, needed: impl Fn(Version) -> Version) -> Vec<Obstacle> {
        let of_member = |(member, version): &(String, Version)| {
            let (member, version) = (member.clone(), *version);
            let needed = needed(version.max(Version::OLDEST));
            if version < needed {
                return Some(Obstacle::TooOld { member, version, needed });
            }
            (!version.is_followed()).then_some(Obstacle::TooNew { member, version })
        };
        let mut obstacles: Vec<Obstacle> = self.etcd_members.iter().filter_map(of_member).collect();
        if obstacles.is_empty() {
            obstacles.extend(self.cluster_version.filter(|it| *it < Version::OLDEST).map(Obstacle::OldCluster));
        }
        obstacles.extend(self.is_downgrading.then_some(Obstacle::Downgrade));
        obstacles
    }
}
