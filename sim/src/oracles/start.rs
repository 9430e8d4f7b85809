//! `start`: a process that should be able to start or to join does so, and one that must be refused is.
//!
//! The checks use the states of the running members, and not the answers from which the process decides.

use quorate_core::NodeId;
use quorate_core::entry::RecoveryState;
use quorate_core::request::Member;
use quorate_core::store::Members;
use quorate_etcd::config_error::ConfigError;
use quorate_member::peer::applicant::Mismatch;
use quorate_member::peer::flags::{ClusterState, StartFlags, texts};

use super::evidence::Clue;
use super::membership::Membership;
use super::{Oracle, Verdict, Violation};
use crate::devices::name::Name;
use crate::env::Env;
use crate::env::command_line::{CommandLine, Force};
use crate::env::member::Process;
use crate::plan::addresses::initial_member_id;

/// Checks that the flags were accepted. The simulated operator lists each member of a new cluster correctly, and any other list
/// may be outdated.
pub(crate) fn check_flags(machine: usize, parsed: Result<CommandLine, ConfigError>) -> Result<CommandLine, Violation> {
    parsed.map_err(|error| {
        Oracle::Start
            .violation(format!("{} rejects its flags: {}", Name(machine), error.message))
            .involving([Clue::Member(machine)])
    })
}

/// A process without a log that asks the running cluster who it is.
pub(crate) struct Applicant<'a> {
    pub(crate) machine: usize,
    /// The member that the operator wants it to be, if any.
    pub(crate) own: Option<NodeId>,
    pub(crate) flags: StartFlags<'a>,
    /// The processes that it reaches at the URLs in `--initial-cluster`.
    pub(crate) listed: Vec<&'a Process>,
}

impl Applicant<'_> {
    /// Checks the member as which the process has `joined`, or the `mismatch` that it has found.
    pub(crate) fn check(
        &self,
        env: &Env,
        membership: &Membership,
        joined: Option<NodeId>,
        mismatch: Option<Mismatch>,
    ) -> Verdict {
        let urls = texts(self.flags.advertise_peer_urls);
        let has_urls = |record: &&Member| record.peer_urls == urls;
        let records = Vec::from_iter(env.reached(self.machine).flat_map(|it| members(it).iter()).filter(has_urls));
        let name_of = |id| self.listed.iter().filter_map(move |it| members(it).get(id).filter(has_urls));
        let is_own_name = |record: &&Member| record.name == self.flags.name;
        let problem = match (joined, self.own) {
            (Some(id), _) if self.listed.iter().any(|peer| members(peer).is_removed(id)) => {
                format!("joins as {id:?}, although a peer knows that this member was removed")
            }
            (Some(id), _)
                if !self.is_name_confirmed()
                    && name_of(id).any(|record| !record.name.is_empty())
                    && !records.iter().any(is_own_name) =>
            {
                format!("takes the place of {id:?}, which has another name")
            }
            (_, Some(own))
                if joined != Some(own) && !membership.is_removed(own) && self.must_join(env, own, &records) =>
            {
                format!("does not join as {own:?}, although a peer lists it: it finds {joined:?}, {mismatch:?}")
            }
            _ => return Ok(()),
        };
        let (machine, flags) = (Name(self.machine), self.flags);
        Err(Oracle::Start
            .violation(format!("a process on {machine} {problem}. Its flags are {flags:?}"))
            .involving([Clue::Member(self.machine)]))
    }

    /// Whether a listed peer has the record of `own`, and nothing contradicts it. `records` are those with the process's URLs on
    /// all members that it can reach.
    fn must_join(&self, env: &Env, own: NodeId, records: &[&Member]) -> bool {
        let names = || records.iter().filter(|record| record.id == own).map(|record| record.name.as_str());
        let has_name = self.is_name_confirmed() || names().all(|name| name.is_empty() || name == self.flags.name);
        let is_founder = |id| (0..env.setup.members).any(|founder| initial_member_id(founder) == id);
        let has_same_token = self.flags.initial_cluster.iter().any(|entry| is_founder(entry.id));
        let is_convincing = |peer: &&Process| {
            let is_normal = peer.replica().raft().status().recovery_state == RecoveryState::Normal;
            let overrides_flags = is_normal && (has_same_token || names().all(str::is_empty));
            members(peer).get(own).is_some_and(|record| record.peer_urls == texts(self.flags.advertise_peer_urls))
                && records.iter().all(|record| record.id == own || members(peer).is_removed(record.id))
                && (self.flags.state == ClusterState::Existing || overrides_flags)
        };
        has_name && self.listed.iter().any(is_convincing)
    }

    /// Whether `--initial-cluster` lists the process's name with its URLs.
    fn is_name_confirmed(&self) -> bool {
        let StartFlags { name, advertise_peer_urls, initial_cluster, .. } = self.flags;
        initial_cluster.iter().any(|entry| entry.name == name && entry.peer_urls == advertise_peer_urls)
    }
}

fn members(process: &Process) -> &Members {
    process.published().view.members()
}

/// Checks that `--force-new-cluster` is prevented if the other voters run with a quorum, and is not if they are lost.
pub(crate) fn check_force(
    env: &Env,
    membership: &Membership,
    (machine, id): (usize, NodeId),
    flags: StartFlags<'_>,
    is_prevented: bool,
) -> Verdict {
    let rafts = env.reached(machine).map(|process| process.replica().raft());
    let stable = Vec::from_iter(rafts.filter(|raft| {
        let status = raft.status();
        let is_committed = status.config.outgoing.is_empty() && raft.config_index() <= status.commit;
        let is_recorded = membership.latest().contains_key(&raft.identity().member);
        is_committed && is_recorded && status.recovery_state == RecoveryState::Normal
    }));
    let has_quorum = stable.iter().map(|raft| &raft.status().config).any(|config| {
        let votes = stable
            .iter()
            .filter(|it| it.status().config == *config && config.voters.contains_key(&it.identity().member));
        config.voters.contains_key(&id) && 2 * votes.count() > config.voters.len()
    });
    let is_original = membership.latest().get(&id).is_some_and(|it| it.peer_urls == texts(flags.advertise_peer_urls));
    let problem = match is_prevented {
        true if env.machines[machine].unit.force == Force::Needed => {
            "refuses to force a new cluster, although it is the last member"
        }
        false if has_quorum && is_original => "would force a new cluster, although the other members run with a quorum",
        _ => return Ok(()),
    };
    Err(Oracle::Start.violation(format!("{} {problem}", Name(machine))).involving([Clue::Member(machine)]))
}

/// Checks that the start of `process` has expelled no member that the cluster still has, as a leftover flag could.
pub(crate) fn check_nobody_expelled(env: &Env, membership: &Membership, machine: usize, process: &Process) -> Verdict {
    let stays = |id: &&NodeId| !membership.is_removed(**id) && !env.requested_removals.contains(&Some(**id));
    match membership.latest().keys().filter(stays).find(|id| process.refuses(**id)) {
        Some(id) => Err(Oracle::Start
            .violation(format!("the start of {} removes {id:?}", Name(machine)))
            .involving([Clue::Member(machine), Clue::MemberId(*id)])),
        None => Ok(()),
    }
}
