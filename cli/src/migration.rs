//! The state of a migration from etcd, and the decision about its next step. `quoratectl migrate status` collects the facts.

pub(crate) mod plan;
pub(crate) mod report;

pub(crate) use quorate_doctor::migration::Program;
use quorate_etcd::peer::Version;
use quorate_storage::room::Shortage;
use tonic::Status;

use self::report::{Phase, Report};
use crate::cause::Cause;

/// The facts about a cluster on which the next step depends.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// The members, sorted by name.
    pub(crate) members: Vec<Member>,
    /// The ID of the leader, if a member that responds has one.
    pub(crate) leader: Option<u64>,
    /// The cluster's version, if an etcd member has reported it.
    pub(crate) cluster_version: Option<Version>,
    /// Whether a downgrade is in progress, or why that could not be checked.
    pub(crate) is_downgrading: Result<bool, Status>,
    /// Whether an etcd member serves keys, users or roles of the v2 API.
    pub(crate) has_v2_data: bool,
    /// The names of the active alarms.
    pub(crate) alarms: Vec<String>,
    pub(crate) hashes: Hashes,
    /// The members whose peer URLs accept no connection from this machine, if that was tested.
    pub(crate) closed_peer_urls: Vec<u64>,
}

/// The facts about one member.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: u64,
    /// The name, or the ID if the member has no name yet.
    pub(crate) name: String,
    pub(crate) is_learner: bool,
    pub(crate) peer_urls: Vec<String>,
    /// The URL at which the member responded, or else its first client URL. It is empty if there is none.
    pub(crate) endpoint: String,
    /// For a member that is down, this is the program that another member saw there last.
    pub(crate) program: Program,
    /// How many entries the member still had to apply after it was given time to catch up, or why it is unusable.
    pub(crate) lag: Result<u64, Cause>,
    pub(crate) report: Option<Report>,
    /// The size in use of the member's store, or 0 if the member does not respond.
    pub(crate) bytes_in_use: u64,
    pub(crate) disk: Disk,
}

/// Whether the disk of an etcd member has room for the conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Disk {
    /// The member does not run etcd, or its data directory was not found on this machine.
    Unchecked,
    Sufficient,
    Short(Shortage),
}

/// The result of hashing the key-value history on each voter that responds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hashes {
    /// The hashes up to one revision, by member ID. All members had compacted to the same revision.
    Compared { revision: i64, by_member: Vec<(u64, u32)> },
    /// There are no comparable hashes, for this reason.
    Unknown(HashError),
    /// No hashes were requested, because they stall etcd and the next step is not safe anyway.
    Skipped,
}

/// Why the hashes of the voters could not be compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HashError {
    #[error("no voter is ready")]
    NoVoter,
    #[error("the members are compacting their history; try again")]
    Compacting,
    #[error("that needs the root role; retry with --user root")]
    PermissionDenied,
    #[error("{member} failed with: {message}")]
    Call { member: String, message: String },
}

impl Hashes {
    /// Returns whether the hashes were compared and are equal.
    pub(crate) fn agree(&self) -> bool {
        matches!(self, Self::Compared { by_member, .. } if by_member.windows(2).all(|pair| pair[0].1 == pair[1].1))
    }

    /// Returns the hash of the member `id`.
    pub(crate) fn of(&self, id: u64) -> Option<u32> {
        let Self::Compared { by_member, .. } = self else { return None };
        by_member.iter().find(|(member, _)| *member == id).map(|(_, hash)| *hash)
    }
}

impl Member {
    pub(crate) fn runs_etcd(&self) -> bool {
        matches!(self.program, Program::Etcd(_))
    }

    pub(crate) fn runs_quorate(&self) -> bool {
        matches!(self.program, Program::Quorate(_))
    }
}

impl Facts {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns whether `counts` is true for a majority of the voters.
    fn has_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        2 * self.voters().filter(|voter| counts(voter)).count() > self.voters().count()
    }

    /// Returns whether a Quorate leader has committed an entry. A leader without a report is a release of Quorate that
    /// cannot follow etcd.
    pub(crate) fn has_switched(&self) -> bool {
        self.members.iter().any(|member| match &member.report {
            Some(report) => report.phase != Phase::Following,
            None => member.runs_quorate() && self.leader == Some(member.id),
        })
    }
}
