//! Gives each member a network namespace with its own interface on a shared bridge, where nftables drops the packets of cut
//! links. Connections therefore behave as they do between machines: packets are lost, and retransmitted with backoff.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use super::{Addresses, Links, system};

/// The bridge and the namespaces. Dropping them deletes them.
#[derive(Debug)]
pub(crate) struct Namespaces {
    /// The name of the bridge and the table, and the prefix of the namespaces. It is unique, so that runs do not collide.
    name: String,
    /// The first three numbers of all addresses.
    subnet: String,
    members: Vec<usize>,
}

impl Namespaces {
    pub(super) fn new() -> anyhow::Result<Self> {
        let process = std::process::id();
        let subnet = format!("10.{}.{}", 200 + process / 250 % 50, process % 250);
        let namespaces = Self { name: format!("qj{process}"), subnet, members: Vec::new() };
        let (name, address) = (&namespaces.name, format!("{}.1/24", namespaces.subnet));
        system("ip", &["link", "add", name, "type", "bridge"], "")?;
        system("ip", &["address", "add", &address, "dev", name], "")?;
        system("ip", &["link", "set", name, "up"], "")?;
        namespaces.set(&Links::new())?;
        Ok(namespaces)
    }

    fn namespace(&self, member: usize) -> String {
        format!("{}-{member}", self.name)
    }

    fn address(&self, member: usize) -> String {
        format!("{}.{}", self.subnet, 10 + member % 240)
    }

    pub(super) fn add(&mut self, member: usize) -> anyhow::Result<Addresses> {
        let (namespace, address) = (self.namespace(member), self.address(member));
        self.members.push(member);
        system("ip", &["netns", "add", &namespace], "")?;
        let inside = ["link", "add", &namespace, "type", "veth", "peer", "name", "eth0", "netns", &namespace];
        system("ip", &inside, "")?;
        system("ip", &["link", "set", &namespace, "master", &self.name, "up"], "")?;
        let batch = format!("link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0\n");
        system("ip", &["-netns", &namespace, "-batch", "-"], &batch)?;
        let peer = format!("{address}:2380");
        Ok(Addresses { client: format!("{address}:2379"), peer: peer.clone(), advertised: peer })
    }

    pub(super) fn set(&self, links: &Links) -> anyhow::Result<()> {
        let name = &self.name;
        // The table is replaced as a whole; it must exist to be deleted.
        let mut rules = format!("table bridge {name}\ndelete table bridge {name}\ntable bridge {name} {{\n");
        rules += "chain forward { type filter hook forward priority 0;\n";
        for ((from, to), _) in links.iter().filter(|(_, link)| link.is_cut) {
            let _ = writeln!(rules, "ip saddr {} ip daddr {} drop", self.address(*from), self.address(*to));
        }
        system("nft", &["-f", "-"], &(rules + "}\n}\n"))
    }

    pub(super) fn command(&self, member: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(member)]).arg(program);
        command
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Errors are ignored. Anything left over has the ID of this process in its name.
        let _ = system("nft", &["delete", "table", "bridge", &self.name], "");
        for member in &self.members {
            // Connections that were not closed keep a namespace for minutes, and with it the interface.
            let _ = system("ip", &["link", "delete", &self.namespace(*member)], "");
            let _ = system("ip", &["netns", "delete", &self.namespace(*member)], "");
        }
        let _ = system("ip", &["link", "delete", &self.name], "");
    }
}
