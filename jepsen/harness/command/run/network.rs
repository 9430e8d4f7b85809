//! The network between members, and what is wrong with it.

mod namespaces;
mod proxies;
mod sockets;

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
    /// Through proxies on loopback, which hold bytes back
    Proxies,
    /// Each member has a network namespace, and nftables drops packets. Needs root, ip and nft
    Namespaces,
}

/// How one member's bytes reach another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Nothing arrives.
    pub(crate) is_cut: bool,
    /// Everything arrives so much later.
    pub(crate) delay: Duration,
}

/// The links that are not as they should be, by sender and receiver.
pub(crate) type Links = BTreeMap<(usize, usize), Link>;

/// All connections between members.
#[derive(Debug)]
pub(crate) enum Network {
    Proxies(Proxies),
    Namespaces(Namespaces),
}

/// Where a member is reached, as `host:port`.
#[derive(Clone, Debug)]
pub(crate) struct Addresses {
    /// By clients.
    pub(crate) client: String,
    /// Where it listens for its peers.
    pub(crate) peer: String,
    /// Where they reach it.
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

    /// The command that runs `program` as `member`.
    pub(crate) fn command(&self, member: usize, program: &Path) -> Command {
        match self {
            Self::Proxies(_) => Command::new(program),
            Self::Namespaces(namespaces) => namespaces.command(member, program),
        }
    }

    /// `member` runs as this process.
    pub(crate) fn started(&self, member: usize, process: u32) {
        if let Self::Proxies(proxies) = self {
            proxies.started(member, process);
        }
    }
}

/// Runs a program of the system, with this input.
fn system(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<()> {
    use std::io::Write as _;
    use std::process::Stdio;
    let what = || format!("{program} {}", arguments.join(" "));
    let mut command = Command::new(program);
    let mut child = command.args(arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().with_context(what)?;
    child.stdin.take().context("it has one")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    anyhow::ensure!(output.status.success(), "{}: {}", what(), String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
