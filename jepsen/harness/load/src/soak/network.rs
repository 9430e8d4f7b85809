//! Gives each member its own view of its peers' addresses, in the private network namespace of the soak.
//!
//! Member `from` resolves the name of member `to` as `127.G.from.to`, where `G` changes whenever `to` moves. An address
//! therefore identifies the side that dialled, and nftables can drop the connections of one direction.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use super::limits::run;

/// A dialling member and a dialled member.
pub(super) type Link = (usize, usize);

/// The names and the firewall.
pub(super) struct Network {
    dir: PathBuf,
    /// How often each member has moved to a new address.
    moves: Vec<u64>,
}

impl Network {
    pub(super) fn create(dir: &Path, members: usize) -> io::Result<Self> {
        run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let network = Self { dir: dir.to_owned(), moves: vec![0; members] };
        network.heal()?;
        Ok(network)
    }

    pub(super) fn hosts_file(&self, member: usize) -> PathBuf {
        self.dir.join(format!("m{member}.hosts"))
    }

    /// Drops all packets of the connections that are dialled over `links`.
    pub(super) fn block(&self, links: &[Link]) -> io::Result<()> {
        let mut rules = "table ip soak; delete table ip soak; table ip soak { chain input { \
                         type filter hook input priority 0;"
            .to_owned();
        let members = 0..self.moves.len();
        let all = members.clone().flat_map(|from| members.clone().map(move |to| (from, to)));
        let open: Vec<_> = all.filter(|link| !links.contains(link)).map(|link| self.address(link)).collect();
        for end in ["saddr", "daddr"] {
            let _ = write!(rules, " ip {end} != {{ 127.0.0.1, {} }} drop;", open.join(", "));
        }
        run(Command::new("nft").arg(rules + " }; }"))
    }

    /// Gives `member` a new address, which all members but `stale` learn. The old address stops responding.
    pub(super) fn relocate(&mut self, member: usize, stale: usize) -> io::Result<()> {
        self.moves[member] += 1;
        self.block(&[])?;
        (0..self.moves.len()).filter(|&from| from != stale).try_for_each(|from| self.publish(from))
    }

    /// Opens all links, and tells every member the current addresses.
    pub(super) fn heal(&self) -> io::Result<()> {
        self.block(&[])?;
        (0..self.moves.len()).try_for_each(|from| self.publish(from))
    }

    fn publish(&self, from: usize) -> io::Result<()> {
        let lines: Vec<_> =
            (0..self.moves.len()).map(|to| format!("{} m{to}.test\n", self.address((from, to)))).collect();
        // The file is mounted, so it cannot be renamed. Its length is constant, so a reader never finds it truncated.
        let mut file = fs::File::options().create(true).truncate(false).write(true).open(self.hosts_file(from))?;
        io::Write::write_all(&mut file, lines.concat().as_bytes())
    }

    fn address(&self, (from, to): Link) -> String {
        format!("127.{}.{from}.{to}", 100 + self.moves[to] % 100)
    }
}
