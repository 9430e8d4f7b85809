//! The network between members, with partitions and delays.

mod namespaces;
mod proxies;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;

use self::namespaces::Namespaces;
use self::proxies::Proxies;

/// How members are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Through TCP proxies on loopback, which can hold data back
    Proxies,
    /// Each member has a network namespace, and nftables drops packets. Needs root, ip and nft
    Namespaces,
}

/// The faults of the link from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Whether nothing arrives.
    pub(crate) is_cut: bool,
    /// The delay of everything that is sent.
    pub(crate) delay: Duration,
}

/// The faulty links, by sender and receiver.
pub(crate) type Links = BTreeMap<(usize, usize), Link>;

/// All connections between members.
#[derive(Debug)]
pub(crate) enum Network {
    Proxies(Proxies),
    Namespaces(Namespaces),
}

/// The addresses of a member, as `host:port`.
#[derive(Clone, Debug)]
pub(crate) struct Addresses {
    /// The address for clients.
    pub(crate) client: String,
    /// The address on which the member listens for peers.
    pub(crate) peer: String,
    /// The address that peers connect to.
    pub(crate) advertised: String,
}

impl Network {
    pub(crate) fn new(kind: Kind) -> anyhow::Result<Self> {
        Ok(match kind {
            Kind::Proxies => Self::Proxies(Proxies::default()),
            Kind::Namespaces => Self::Namespaces(Namespaces::new()?),
        })
    }

    /// Connects a new member.
    pub(crate) async fn add(&mut self, member: usize) -> anyhow::Result<Addresses> {
        match self {
            Self::Proxies(proxies) => proxies.add(member).await,
            Self::Namespaces(namespaces) => namespaces.add(member),
        }
    }

    /// Replaces all faults.
    pub(crate) fn set(&self, links: Links) -> anyhow::Result<()> {
        match self {
            Self::Proxies(proxies) => proxies.set(links),
            Self::Namespaces(namespaces) => namespaces.set(&links)?,
        }
        Ok(())
    }

    /// Returns the command that runs `program` as `member`.
    pub(crate) fn command(&self, member: usize, program: &Path) -> Command {
        match self {
            Self::Proxies(_) => Command::new(program),
            Self::Namespaces(namespaces) => namespaces.command(member, program),
        }
    }

    /// Records the process ID of `member`.
    pub(crate) fn started(&self, member: usize, process: u32) {
        if let Self::Proxies(proxies) = self {
            proxies.started(member, process);
        }
    }
}

/// Runs a system program with `input` on its stdin.
fn system(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<()> {
    use std::io::Write as _;
    use std::process::Stdio;
    let what = || format!("{program} {}", arguments.join(" "));
    let mut command = Command::new(program);
    let mut child = command.args(arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().with_context(what)?;
    child.stdin.take().context("stdin is not piped")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    anyhow::ensure!(output.status.success(), "{}: {}", what(), String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
