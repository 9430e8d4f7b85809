//! Decides what the flags of a starting process mean for its identity and its peers.
//!
//! Operators rarely edit these flags after the first start, so they may be outdated, copied from another member, or left over
//! from a recovery. The member's log therefore takes precedence over them, and so does a running cluster. The caller reads the
//! disk and asks the peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::raft::Raft;
use quorate_core::request::Member;
use quorate_core::store::Members;
use quorate_core::{ClusterId, Incarnation, NodeId};

use super::applicant::{self, Found, Joined, Mismatch, peer_urls};
use super::{inquiry, place};
use crate::boot::{BootOptions, BootResult, Storage, is_sound_quorum};
use crate::url::Url;
use crate::wal;

/// Fills the ID in the start options if the flags do not determine it. The member then uses the ID in its log.
const ID_FROM_LOG: NodeId = NodeId(0);

/// The IDs and peer URLs of the other members.
pub type Others = Vec<(NodeId, Vec<Url>)>;

/// One member of the initial cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member ID, derived from the peer URLs and the cluster token.
    pub id: NodeId,
    /// The member's name in `--initial-cluster`.
    pub name: String,
    /// The member's peer URLs, sorted.
    pub peer_urls: Vec<Url>,
}

/// Whether a member without data bootstraps a new cluster or joins an existing one. (etcd: `--initial-cluster-state`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// All members of `--initial-cluster` start without data.
    New,
    /// This member joins a running cluster.
    Existing,
}

impl ClusterState {
    /// Returns whether the member's data or the running cluster identifies it, so that `--initial-cluster` may be outdated.
    #[must_use]
    pub fn is_established(self, has_data: bool) -> bool {
        has_data || self == Self::Existing
    }

    /// Returns [`StartFlags::member`] and the state in effect. `own` is the result of the search for this member in
    /// `--initial-cluster`.
    ///
    /// # Errors
    /// The error of that search, if only the list could identify the member.
    pub fn with_entry<E>(self, has_data: bool, own: Result<NodeId, E>) -> Result<(Option<NodeId>, Self), E> {
        match own {
            Err(_) if self.is_established(has_data) => Ok((None, Self::Existing)),
            own => Ok((Some(own?), self)),
        }
    }
}

/// Where a starting process gets its identity from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// It must ask the peers, and [identify](StartFlags::identify) itself in their answers.
    Peers,
    /// It joins this running cluster, although its flags describe a new one.
    Running(Joined),
    /// It starts with these options, which its log overrides, and dials these peers.
    Flags(BootOptions, Others),
}

/// The flags that tell a starting process which member of which cluster it is.
#[derive(Clone, Copy, Debug)]
pub struct StartFlags<'a> {
    /// The value of `--name`.
    pub name: &'a str,
    /// The value of `--initial-advertise-peer-urls`.
    pub advertise_peer_urls: &'a [Url],
    /// Whether `--initial-advertise-peer-urls` has its default.
    pub has_default_url: bool,
    /// The members of `--initial-cluster`. Without that flag, the list has only this member.
    pub initial_cluster: &'a [InitialMember],
    /// The member's ID in `initial_cluster`, if that lists its name with its peer URLs.
    pub member: Option<NodeId>,
    /// The cluster ID that follows from `initial_cluster`.
    pub cluster: ClusterId,
    /// The state in effect. See [`ClusterState::with_entry`].
    pub state: ClusterState,
    /// The value of `--force-new-cluster`.
    pub forces_new_cluster: bool,
}

impl<'a> StartFlags<'a> {
    /// Returns the ID that the member has unless its log or its peers report another one.
    #[must_use]
    pub fn presumed_id(self) -> NodeId {
        self.member.unwrap_or(ID_FROM_LOG)
    }

    /// Returns the identity of a member whose log is unreadable, and that its peers have not [identified](Self::identify). They
    /// may have other peer URLs on record for it than its flags.
    #[must_use]
    pub fn founding_identity(self) -> Option<(ClusterId, NodeId)> {
        self.member.filter(|_| self.state == ClusterState::New).map(|member| (self.cluster, member))
    }

    /// Returns the peer URLs of the other members in `--initial-cluster`.
    pub fn other_urls(self) -> impl Iterator<Item = &'a Url> {
        self.initial_cluster.iter().filter(move |entry| entry.name != self.name).flat_map(|entry| &entry.peer_urls)
    }

    /// Returns the advertised peer URLs, and their spelling in `--initial-cluster` if that has the same addresses.
    fn own_urls(self) -> impl Iterator<Item = &'a [Url]> {
        let listed = self.initial_cluster.iter().filter(move |entry| Some(entry.id) == self.member);
        listed.map(|entry| &entry.peer_urls[..]).chain([self.advertise_peer_urls])
    }

    /// Returns the members in `--initial-cluster` as records.
    #[must_use]
    pub fn listed_members(self) -> Vec<Member> {
        let record = |entry: &InitialMember| Member {
            id: entry.id,
            name: entry.name.clone(),
            peer_urls: texts(&entry.peer_urls),
            client_urls: Vec::new(),
            is_learner: false,
        };
        self.initial_cluster.iter().map(record).collect()
    }

    /// Returns the records that this member proposes if it leads a cluster that has none.
    #[must_use]
    pub fn founders(self) -> Vec<Member> {
        if self.state == ClusterState::New { self.listed_members() } else { Vec::new() }
    }

    /// Returns whether the process first looks for a running cluster, although its flags describe a new one.
    #[must_use]
    pub fn seeks_running_cluster(self, has_data: bool) -> bool {
        self.state == ClusterState::New && !self.forces_new_cluster && !has_data
    }

    /// Finds this member's record in the `answers` of its peers. `are_equal` compares two lists of URLs.
    ///
    /// Differs from etcd, which also requires that `--initial-cluster` lists exactly the other members.
    ///
    /// # Errors
    /// See [`Mismatch`].
    pub fn identify(
        self,
        answers: &[pb::MembersResponse],
        are_equal: impl Fn(&[Url], &[Url]) -> bool,
    ) -> Result<Found<'_>, Mismatch> {
        // A member may change its name if `--initial-cluster` confirms that the name belongs to its URLs.
        let name = self.member.is_none().then_some(self.name);
        applicant::find(answers, name, |record| self.own_urls().any(|own| are_equal(own, &peer_urls(record))))
    }

    /// Returns the cluster of `found`, if it [overrides](Found::overrides_new_cluster) the new cluster in the flags.
    #[must_use]
    pub fn running_cluster(self, found: Found<'_>) -> Option<Joined> {
        let initial = Vec::from_iter(self.initial_cluster.iter().map(|entry| entry.id));
        found.overrides_new_cluster(&initial).then(|| found.joined())
    }

    /// Decides where the process gets its identity from. `running` is the result of [`StartFlags::running_cluster`], and `rejoins`
    /// means that the cluster is known to exist for another reason.
    ///
    /// # Errors
    /// The file system failed.
    pub fn source(
        self,
        storage: &mut impl Storage,
        running: Option<Joined>,
        rejoins: bool,
        incarnation: Incarnation,
    ) -> io::Result<Source> {
        let joins = self.state == ClusterState::Existing;
        if joins && !wal::exists(&mut storage.log()?)? {
            return Ok(Source::Peers);
        }
        // Traces of a lost log need the stricter checks of a member that does not join.
        let mut is_empty = || storage.inventory().map(|inventory| inventory.is_none_or(|it| !it.implies_log(false)));
        if let Some(joined) = running
            && is_empty()?
        {
            return Ok(Source::Running(joined));
        }
        // The ID of a member that has joined comes from its log, because the flags do not determine it.
        let initial = if joins { &[] } else { self.initial_cluster };
        let others = initial.iter().filter(|entry| Some(entry.id) != self.member && !self.forces_new_cluster);
        let boot = BootOptions {
            cluster: self.cluster,
            member: self.presumed_id(),
            voters: initial.iter().map(|entry| entry.id).collect(),
            incarnation,
            joins: joins || (rejoins && is_empty()?),
            active_configs: None,
        };
        Ok(Source::Flags(boot, others.map(|entry| (entry.id, entry.peer_urls.clone())).collect()))
    }

    /// Returns whether a process that has started with `raft` dials `id`, which is among its [`Others`]. The IDs in the flags
    /// follow from the URLs, so a member at a new URL has an ID there that the cluster never had.
    #[must_use]
    pub fn dials(self, id: NodeId, result: &BootResult, raft: &Raft) -> bool {
        let has_other_ids = *result == BootResult::Opened && raft.identity().cluster != self.cluster;
        !has_other_ids || raft.status().config.members().any(|(member, _)| member == id)
    }

    /// Returns `--initial-cluster` and the `recorded` members that it lacks, because it may date from the first start.
    #[must_use]
    pub fn with_recorded(self, recorded: Vec<Member>) -> Vec<InitialMember> {
        let mut entries = self.initial_cluster.to_vec();
        for Member { id, name, mut peer_urls, .. } in recorded {
            peer_urls.sort();
            if entries.iter().all(|known| known.name != name && texts(&known.peer_urls) != peer_urls) {
                let peer_urls = peer_urls.iter().filter_map(|url| url.parse().ok()).collect();
                entries.push(InitialMember { id, name, peer_urls });
            }
        }
        entries
    }

    /// Returns the member among the `recorded` ones whose peers must have [lost their quorum](has_quorum_without) before this
    /// process may start with `--force-new-cluster`. A copy with other peer URLs needs no check, because the members never
    /// contact it.
    #[must_use]
    pub fn forced_member(self, recorded: &[Member]) -> Option<NodeId> {
        let own_urls = texts(self.advertise_peer_urls);
        recorded.iter().find(|record| place::overlap(&record.peer_urls, &own_urls)).map(|record| record.id)
    }

    /// Returns the flags from which member `own` finds its place. It assigns the entries of `--initial-cluster` to the `members`
    /// by name, because the IDs in it follow from the URLs.
    #[must_use]
    pub fn place(self, own: NodeId, members: &Members) -> place::Flags {
        let (own_entries, entries): (Vec<_>, Vec<_>) = self.initial_cluster.iter().partition(|it| it.name == self.name);
        // Without the flag, the list only repeats the advertised URLs, which may be another spelling of the recorded ones.
        let has_others = members.iter().any(|record| record.id != own);
        let is_default = entries.is_empty() && (has_others || self.has_default_url);
        let own_entry = own_entries.first().filter(|_| self.member.is_some() && !is_default);
        // Names often follow the addresses. If this member has a new name, any unknown name may belong to any unlisted member.
        let is_renamed = members.get(own).is_some_and(|record| record.name != self.name);
        let is_unknown = |entry: &&&InitialMember| is_renamed && members.iter().all(|record| record.name != entry.name);
        let unassigned = Vec::from_iter(entries.iter().filter(is_unknown).flat_map(|entry| texts(&entry.peer_urls)));
        let mut listed = BTreeMap::new();
        for record in members.iter().filter(|record| record.id != own) {
            let entry = entries.iter().find(|entry| entry.name == record.name && !entry.name.is_empty());
            listed.insert(record.id, entry.map_or_else(|| unassigned.clone(), |entry| texts(&entry.peer_urls)));
        }
        let confirmed = own_entry.map(|entry| texts(&entry.peer_urls));
        place::Flags { advertised: texts(self.advertise_peer_urls), confirmed, listed }
    }
}

/// Chooses the URLs at which a process without a log asks for the members: those in `--initial-cluster`, and then those in the
/// answers, because the first peers may lag.
#[derive(Debug)]
pub struct Survey {
    /// The process's own URLs, and all that it has heard of.
    known: BTreeSet<Url>,
    unasked: Vec<Url>,
}

impl Survey {
    /// Begins the survey of a process with these `flags`.
    #[must_use]
    pub fn new(flags: StartFlags<'_>) -> Self {
        let mut survey = Self { known: flags.own_urls().flatten().cloned().collect(), unasked: Vec::new() };
        survey.add(flags.other_urls().cloned());
        survey
    }

    /// Returns the URLs to ask now. Each is returned only once.
    pub fn take_urls(&mut self) -> Vec<Url> {
        std::mem::take(&mut self.unasked)
    }

    /// Learns of the members in `answer`.
    pub fn answered(&mut self, answer: &pb::MembersResponse) {
        self.add(answer.members.iter().flat_map(peer_urls));
    }

    fn add(&mut self, urls: impl Iterator<Item = Url>) {
        self.unasked.extend(urls.filter(|url| self.known.insert(url.clone())));
    }
}

/// Returns whether the members that have given these `answers` count `own` as a voter, and form a quorum without it.
#[must_use]
pub fn has_quorum_without(own: NodeId, answers: &[(NodeId, pb::MembersResponse)]) -> bool {
    let reports = answers.iter().filter_map(|(id, answer)| Some((*id, inquiry::active_configs(answer)?)));
    let (running, reports): (Vec<_>, Vec<_>) =
        reports.filter(|(_, configs)| configs.iter().any(|voters| voters.contains(&own))).unzip();
    reports.iter().any(|configs| is_sound_quorum(configs, &running))
}

/// Returns the text of each URL.
#[must_use]
pub fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}
