//! The file `member/restored-cluster`, which lists the members that a restore has created.
//!
//! A restored state has no member records until its first leader creates them. Until then, a member would have to derive
//! the IDs from its flags, but operators often give `--initial-cluster` or its token only to the restore, as etcd allows.
//!
//! The first line is this member's ID. Each further line has a member's ID, peer URLs and name, separated by tabs.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;

use quorate_core::NodeId;
use quorate_etcd::initial_cluster::{InitialCluster, InitialMember};
use quorate_member::service::cluster::cluster_id;

use super::{DataDir, DataDirError};
use crate::file_disk::sync_dir;

impl DataDir {
    fn restored_cluster_path(&self) -> PathBuf {
        self.member.join("restored-cluster")
    }

    /// Returns the cluster that this directory was restored for, unless it has been forgotten.
    ///
    /// # Errors
    /// The file cannot be read or is malformed.
    pub fn restored_cluster(&self) -> Result<Option<InitialCluster>, DataDirError> {
        let path = self.restored_cluster_path();
        match fs::read_to_string(&path) {
            Ok(text) => match parse(&text) {
                Some(cluster) => Ok(Some(cluster)),
                None => Err(DataDirError::refusal(&path, "this file is damaged: restore the backup again".to_owned())),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DataDirError::Io { path, error }),
        }
    }

    /// Removes the list, which becomes outdated when the membership changes. Call this only if the durable state has the
    /// member records, because a member finds its peers in one of the two.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn forget_restored_cluster(&self) -> Result<(), DataDirError> {
        let path = self.restored_cluster_path();
        fs::remove_file(&path).map_err(|error| DataDirError::Io { path, error })
    }

    /// Durably records the cluster that this directory is being restored for.
    pub(crate) fn set_restored_cluster(&self, cluster: &InitialCluster) -> io::Result<()> {
        let mut file = File::create(self.restored_cluster_path())?;
        file.write_all(format(cluster).as_bytes())?;
        file.sync_all()?;
        sync_dir(&self.member)
    }
}

fn format(cluster: &InitialCluster) -> String {
    let mut text = format!("{:x}\n", cluster.member.0);
    for InitialMember { id, name, peer_urls } in &cluster.members {
        let urls: Vec<String> = peer_urls.iter().map(ToString::to_string).collect();
        // The member publishes its exact name later.
        let _ = writeln!(text, "{:x}\t{}\t{}", id.0, urls.join(","), name.replace('\n', " "));
    }
    text
}

fn parse(text: &str) -> Option<InitialCluster> {
    let id = |text: &str| u64::from_str_radix(text, 16).ok().map(NodeId);
    let parse_member = |line: &str| {
        let mut fields = line.splitn(3, '\t');
        let (id, urls, name) = (id(fields.next()?)?, fields.next()?, fields.next()?);
        let peer_urls = urls.split(',').map(|url| url.parse().ok()).collect::<Option<_>>()?;
        Some(InitialMember { id, name: name.to_owned(), peer_urls })
    };
    let mut lines = text.strip_suffix('\n')?.split('\n');
    let member = id(lines.next()?)?;
    let members: Vec<InitialMember> = lines.map(parse_member).collect::<Option<_>>()?;
    let cluster = cluster_id(members.iter().map(|member| member.id));
    members.iter().any(|listed| listed.id == member).then_some(InitialCluster { members, member, cluster })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_is_read_as_it_was_written() {
        let members = "a b=http://[::1]:1,a b=unix://a:2,c=https://c:3";
        let cluster = InitialCluster::parse("c", members, "token", "https://c:3").unwrap();
        let text = format(&cluster);
        assert_eq!(parse(&text), Some(cluster));
        for damaged in ["", "1\n", &text[..text.len() - 1], &text.replace("https", "ftp")] {
            assert_eq!(parse(damaged), None, "{damaged:?}");
        }
    }
}
