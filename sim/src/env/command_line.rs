//! The flags with which an operator starts a member. `quorate_member::peer::flags` decides what they mean.

use quorate_core::request::Member;
use quorate_core::{ClusterId, NodeId};
use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::own_member;
use quorate_member::peer::flags::{ClusterState, InitialMember, StartFlags};
use quorate_member::url::Url;

use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::plan::addresses::{CLUSTER, initial_member_id, machine_of_url, peer_url};
use crate::plan::schedule::FlagEdit;

/// The cluster ID that follows from any other list than that of the initial members.
const OTHER_CLUSTER: ClusterId = ClusterId(0xC2);
/// The default of `--initial-advertise-peer-urls`.
pub(crate) const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// What the operator has done with the flags of one member, and how often it has been started.
#[derive(Debug, Default)]
pub(crate) struct Unit {
    /// The way in which the flags have last been rewritten. They are those of the first start until then.
    pub(crate) edit: Option<FlagEdit>,
    /// A wrong start that precedes the next one.
    pub(crate) mistake: Option<FlagEdit>,
    /// The members that `member add` has printed, unless this is an initial member.
    pub(crate) added_with: Option<Vec<Member>>,
    /// The members with their current URLs, once a move has rewritten the flags.
    pub(crate) moved_with: Option<Vec<Member>>,
    pub(crate) force: Force,
    /// The time of the latest start.
    pub(crate) started_at: Option<Nanos>,
    /// The number of consecutive starts that have soon followed the previous one.
    pub(crate) quick_starts: u64,
}

/// Whether the flags include `--force-new-cluster`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Force {
    #[default]
    Off,
    /// The other members are lost, and no start with the flag has succeeded yet.
    Needed,
    /// The flag stays until the member refuses to start with it.
    Leftover,
}

/// The flags as the operator has written them.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    /// The names and peer URLs in `--initial-cluster`.
    pub(crate) listed: Vec<Member>,
    pub(crate) state: ClusterState,
    pub(crate) forces_new_cluster: bool,
}

impl Written {
    /// Returns the flags of member `id` on `machine` that agree with `listed`. If that lacks it, it has its first peer URL.
    pub(crate) fn listing(machine: usize, id: NodeId, name: String, mut listed: Vec<Member>) -> Self {
        let mut peer_urls = vec![peer_url(machine, 2380)];
        if let Some(own) = listed.iter_mut().find(|entry| entry.id == id) {
            own.name.clone_from(&name);
            peer_urls.clone_from(&own.peer_urls);
        }
        Self { name, peer_urls, listed, state: ClusterState::Existing, forces_new_cluster: false }
    }

    /// Returns the flags of the initial member on `machine`, in a cluster whose members have these `urls`.
    pub(crate) fn founding(machine: usize, urls: impl Iterator<Item = String>) -> Self {
        let entry = |(machine, url)| Member { peer_urls: vec![url], ..super::member::initial_member(machine) };
        let listed = urls.enumerate().map(entry).collect();
        let written = Self::listing(machine, initial_member_id(machine), Name(machine).to_string(), listed);
        Self { state: ClusterState::New, ..written }
    }

    /// Reads the flags as the server does. The cluster has begun with this many `founders`.
    pub(crate) fn parse(self, founders: usize, has_data: bool) -> Result<CommandLine, ConfigError> {
        let entry = |Member { name, peer_urls, .. }| InitialMember {
            id: derived_id(&peer_urls),
            name,
            peer_urls: urls(&peer_urls),
        };
        let mut initial_cluster = Vec::from_iter(self.listed.into_iter().map(entry));
        initial_cluster.sort_by_key(|entry| entry.id);
        let peer_urls = urls(&self.peer_urls);
        let own = own_member(&initial_cluster, &self.name, &peer_urls, <[Url]>::eq);
        let (member, state) = self.state.with_entry(has_data, own)?;
        let lists_founders = initial_cluster.iter().map(|entry| entry.id).eq((0..founders).map(initial_member_id));
        Ok(CommandLine {
            name: self.name,
            has_default_url: self.peer_urls == [DEFAULT_PEER_URL],
            peer_urls,
            initial_cluster,
            member,
            cluster: if lists_founders { CLUSTER } else { OTHER_CLUSTER },
            state,
            forces_new_cluster: self.forces_new_cluster,
        })
    }
}

/// The owner of [`StartFlags`].
#[derive(Clone, Debug)]
pub(crate) struct CommandLine {
    name: String,
    peer_urls: Vec<Url>,
    has_default_url: bool,
    initial_cluster: Vec<InitialMember>,
    member: Option<NodeId>,
    cluster: ClusterId,
    state: ClusterState,
    forces_new_cluster: bool,
}

impl CommandLine {
    pub(crate) fn flags(&self) -> StartFlags<'_> {
        StartFlags {
            name: &self.name,
            advertise_peer_urls: &self.peer_urls,
            has_default_url: self.has_default_url,
            initial_cluster: &self.initial_cluster,
            member: self.member,
            cluster: self.cluster,
            state: self.state,
            forces_new_cluster: self.forces_new_cluster,
        }
    }
}

/// Returns the ID of an entry of `--initial-cluster`. Like etcd's hash, it depends only on the URLs, so a member that was added
/// on the machine of a removed initial member finds that member's ID in its flags.
fn derived_id(peer_urls: &[String]) -> NodeId {
    let url = peer_urls.first().map_or("", String::as_str);
    let machine = machine_of_url(url).unwrap_or_default();
    let is_first = url == peer_url(machine, 2380);
    if is_first { initial_member_id(machine) } else { NodeId(crate::devices::trace::Digest::default().text(url).get()) }
}

fn urls(texts: &[String]) -> Vec<Url> {
    texts.iter().map(|text| text.parse().expect("the simulator writes valid URLs")).collect()
}
