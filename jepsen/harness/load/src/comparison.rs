//! The servers that a benchmark compares, and the format of its tables.

use std::path::PathBuf;

use clap::Args;

/// The flags that choose the servers.
#[derive(Debug, Args)]
pub(crate) struct Binaries {
    /// A quorate binary to measure. Repeat the flag to compare several builds
    #[arg(long, required_unless_present = "etcd")]
    quorate: Vec<PathBuf>,
    /// The etcd binary to compare with
    #[arg(long)]
    etcd: Option<PathBuf>,
}

/// One of the compared servers.
#[derive(Debug)]
pub(crate) struct Server {
    /// The server's name in tables.
    pub(crate) name: String,
    pub(crate) binary: PathBuf,
    pub(crate) is_etcd: bool,
}

impl Binaries {
    /// Returns the servers, with etcd first. Several builds of Quorate are named by their paths.
    pub(crate) fn servers(&self) -> Vec<Server> {
        let etcd = self.etcd.iter().map(|binary| Server { name: "etcd".into(), binary: binary.clone(), is_etcd: true });
        let builds = self.quorate.iter().map(|binary| {
            let name = if self.quorate.len() == 1 { "Quorate".into() } else { binary.display().to_string() };
            Server { name, binary: binary.clone(), is_etcd: false }
        });
        etcd.chain(builds).collect()
    }
}

/// Returns the run, the server's index and the server for each measurement. Each run starts with another server, so that
/// none always finds the warmer machine.
pub(crate) fn turns(servers: &[Server], runs: u32) -> impl Iterator<Item = (u32, usize, &Server)> {
    (0..runs).flat_map(move |run| {
        let indexes = (0..servers.len()).map(move |turn| (turn + run as usize) % servers.len());
        indexes.map(move |index| (run, index, &servers[index]))
    })
}

/// Formats a Markdown table.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(header.len()));
    for row in rows {
        text += &format!("| {} |\n", row.join(" | "));
    }
    text
}

/// Rounds a number, and separates its thousands with commas.
pub(crate) fn grouped(number: f64) -> String {
    let mut text = format!("{number:.0}");
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_grouped() {
        assert_eq!([0.2, 999.0, 999.6, 123_456.0, 1e6].map(grouped), ["0", "999", "1,000", "123,456", "1,000,000"]);
    }
}
