//! The members of `quorate dev`, and the playground's actions on them.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::Mutex;

use super::data_dir::DataDir;
use super::network::Network;
use super::ports::Reservation;
use super::process::Member;
use super::scratch::Scratch;
use super::{DevError, client};

/// Something that the playground does to one member. Repeating an action is not an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Partition,
    Heal,
    Wipe,
}

impl Action {
    /// All actions, with their names in routes and on the command line.
    pub(super) const NAMES: [(&'static str, Self); 7] = [
        ("kill", Self::Kill),
        ("restart", Self::Restart),
        ("pause", Self::Pause),
        ("resume", Self::Resume),
        ("partition", Self::Partition),
        ("heal", Self::Heal),
        ("wipe", Self::Wipe),
    ];

    /// Returns the action with this name.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find_map(|(known, action)| (known == name).then_some(action))
    }

    /// Returns the sentence that reports this action on the member `name`.
    fn report(self, name: &str) -> String {
        match self {
            Self::Kill => format!("Killed {name}."),
            Self::Restart => format!("Restarted {name}."),
            Self::Pause => format!("Paused {name}."),
            Self::Resume => format!("Resumed {name}."),
            Self::Partition => format!("Cut {name} off from the other members."),
            Self::Heal => format!("Reconnected {name} to the other members."),
            Self::Wipe => format!("Deleted the data of {name}, and restarted it."),
        }
    }
}

/// Why an action was refused or has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ActionError {
    #[error("there is no member {name:?}: the members are {members}")]
    UnknownMember { name: String, members: String },
    #[error("there is no action {0:?}")]
    UnknownAction(String),
    #[error("the cluster has no leader")]
    NoLeader,
    #[error("{0} is not running: restart it first")]
    Stopped(String),
    #[error("cannot wipe the only member, because no other member has a copy of the data")]
    OnlyMember,
    #[error("cannot wipe {name}: its recovery needs {needed} other healthy members, but there are {healthy}")]
    NoQuorum { name: String, needed: usize, healthy: usize },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The running cluster. Dropping it kills the members, and then deletes the temporary directory.
pub(super) struct Cluster {
    // Fields are dropped in order, so the members must precede the directories.
    members: Vec<Member>,
    network: Network,
    program: PathBuf,
    /// Held during an action, so that actions do not interleave.
    acting: Mutex<()>,
    data_dir: Option<DataDir>,
    scratch: Scratch,
}

impl Cluster {
    /// Starts a member from the executable `program` on each of `ports`. Their data is in `data_dir`, or else in `scratch`.
    /// This makes `scratch` the working directory of the process.
    pub(super) fn start(
        program: PathBuf,
        ports: Vec<Reservation>,
        data_dir: Option<DataDir>,
        scratch: Scratch,
        flags: &[String],
        has_tls: bool,
    ) -> Result<Self, DevError> {
        let network = std::env::set_current_dir(scratch.path()).and_then(|()| Network::start(ports.len()));
        let network = network.map_err(|error| DevError::Io("create the sockets between the members", error))?;
        let mut cluster = Self { members: Vec::new(), network, program, acting: Mutex::default(), data_dir, scratch };
        let members = ports
            .into_iter()
            .enumerate()
            .map(|(index, port)| Member::new(index, port, cluster.data_path(), flags, has_tls));
        cluster.members = members.collect();
        for member in &cluster.members {
            cluster.start_member(member).map_err(|error| DevError::Io("start a member", error))?;
        }
        Ok(cluster)
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the addresses for clients, separated by commas.
    pub(super) fn endpoints(&self) -> String {
        self.members.iter().map(Member::endpoint).collect::<Vec<_>>().join(",")
    }

    /// Returns the path of the `quorate` executable.
    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// Returns the directory that holds the members' data and logs.
    pub(super) fn data_path(&self) -> &Path {
        self.data_dir.as_ref().map_or(self.scratch.path(), DataDir::path)
    }

    pub(super) fn is_partitioned(&self, index: usize) -> bool {
        self.network.is_partitioned(index)
    }

    /// Returns a message for each member that has exited by itself since the last call.
    pub(super) fn reap(&self) -> Vec<String> {
        self.members.iter().filter_map(Member::reap).collect()
    }

    /// Returns the index of the member with this name.
    pub(super) fn find(&self, name: &str) -> Result<usize, ActionError> {
        self.members.iter().position(|member| member.name() == name).ok_or_else(|| {
            let members = self.members.iter().map(Member::name).collect::<Vec<_>>().join(", ");
            ActionError::UnknownMember { name: name.to_owned(), members }
        })
    }

    /// Applies `action` to `target`, which is a member's name or `leader`, and returns a sentence that reports it. A member
    /// that was started is not ready yet when this returns.
    pub(super) async fn act(&self, action: Action, target: &str) -> Result<String, ActionError> {
        let index = if target == "leader" { self.leader().await? } else { self.find(target)? };
        let _acting = self.acting.lock().await;
        self.apply(action, index).await
    }

    /// Applies `action` to the members with these indexes, and returns a sentence that reports it.
    pub(super) async fn act_on_all(&self, action: Action, indexes: &[usize]) -> Result<String, ActionError> {
        let (_acting, mut names) = (self.acting.lock().await, Vec::new());
        for index in indexes {
            self.apply(action, *index).await?;
            names.push(self.members[*index].name());
        }
        Ok(action.report(&names.join(", ")))
    }

    /// Undoes every fault, and returns a line for each action that this needed.
    pub(super) async fn recover(&self) -> Result<String, ActionError> {
        let _acting = self.acting.lock().await;
        let mut reports = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            let needs = [
                (Action::Heal, self.is_partitioned(index)),
                (Action::Resume, member.status().is_paused),
                (Action::Restart, !member.is_running()),
            ];
            for (action, _) in needs.into_iter().filter(|(_, is_needed)| *is_needed) {
                reports.push(self.apply(action, index).await?);
            }
        }
        Ok(if reports.is_empty() { "All members are running and connected.".to_owned() } else { reports.join("\n") })
    }

    async fn apply(&self, action: Action, index: usize) -> Result<String, ActionError> {
        let member = &self.members[index];
        match action {
            Action::Kill => member.kill().await?,
            Action::Restart => {
                member.kill().await?;
                self.start_member(member)?;
            }
            Action::Pause | Action::Resume if !member.is_running() => {
                return Err(ActionError::Stopped(member.name().to_owned()));
            }
            Action::Pause | Action::Resume => member.set_paused(action == Action::Pause)?,
            Action::Partition | Action::Heal => self.network.set_partitioned(index, action == Action::Partition),
            Action::Wipe => self.wipe(member).await?,
        }
        Ok(action.report(member.name()))
    }

    fn start_member(&self, member: &Member) -> io::Result<()> {
        member.start(&self.program, self.members.len(), self.scratch.lifeline()?)
    }

    /// Restarts `member` without its data. This is refused unless the other members form a quorum, because a cluster in
    /// which a majority has lost its data never recovers. A wiped member is not ready until it has its vote back.
    async fn wipe(&self, member: &Member) -> Result<(), ActionError> {
        if self.members.len() == 1 {
            return Err(ActionError::OnlyMember);
        }
        let others = self.responsive_members().filter(|(_, other)| other.name() != member.name());
        let probes: Vec<_> = others.map(|(_, other)| client::is_ready(other.address())).collect();
        let healthy = join_all(probes).await.into_iter().filter(|is_ready| *is_ready).count();
        let needed = self.members.len() / 2 + 1;
        if healthy < needed {
            return Err(ActionError::NoQuorum { name: member.name().to_owned(), needed, healthy });
        }
        member.kill().await?;
        let data_dir = member.data_dir().to_owned();
        match tokio::task::spawn_blocking(|| std::fs::remove_dir_all(data_dir)).await.map_err(io::Error::other)? {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(self.start_member(member)?),
        }
    }

    /// Returns the index of the leader. If an election is in progress, waits for its result.
    pub(super) async fn leader(&self) -> Result<usize, ActionError> {
        const TIMEOUT: Duration = Duration::from_secs(5);
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let candidates: Vec<(usize, &Member)> = self.responsive_members().collect();
            for (index, member) in candidates {
                if client::is_leader(member.address()).await {
                    return Ok(index);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(ActionError::NoLeader)
    }

    /// Returns whether the member is running, not paused and not cut off.
    pub(super) fn is_responsive(&self, index: usize) -> bool {
        self.members[index].is_running() && !self.members[index].status().is_paused && !self.is_partitioned(index)
    }

    /// Returns the responsive members with their indexes.
    fn responsive_members(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.members.iter().enumerate().filter(|(index, _)| self.is_responsive(*index))
    }
}
