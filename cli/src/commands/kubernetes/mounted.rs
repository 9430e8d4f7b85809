//! Reads the chart's two ConfigMaps, which are mounted in each member's pod.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use quorate_core::ClusterId;

use super::failure_at;
use super::plan::Bootstrap;
use crate::failure::Result;

/// Returns the recorded cluster, or `None` if there is no record.
pub(super) fn read_cluster_id(id_file: &Path) -> Result<Option<ClusterId>> {
    read(id_file, parse_id)
}

/// Returns the state in `directory`.
pub(super) fn read_bootstrap(directory: &Path) -> Result<Bootstrap> {
    let parse = |text: &str| Bootstrap::parse(text).ok_or_else(|| io::Error::other("it must be `new` or `existing`"));
    Ok(read(&directory.join(Bootstrap::KEY), parse)?.unwrap_or(Bootstrap::Undecided))
}

fn read<T>(path: &Path, parse: impl Fn(&str) -> io::Result<T>) -> Result<Option<T>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.and_then(|text| parse(&text)).map(Some).map_err(failure_at(path)),
    }
}

fn parse_id(text: &str) -> io::Result<ClusterId> {
    u64::from_str_radix(text.trim(), 16)
        .map(ClusterId)
        .map_err(|_| io::Error::other("it is not a hexadecimal cluster ID"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_id_file_means_that_there_is_no_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("id");
        assert_eq!(read_cluster_id(&path).unwrap(), None);
        fs::write(&path, "c1\n").unwrap();
        assert_eq!(read_cluster_id(&path).unwrap(), Some(ClusterId(0xc1)));
        fs::write(&path, "").unwrap();
        assert!(read_cluster_id(&path).is_err());
        assert!(read_cluster_id(directory.path()).is_err());
    }

    #[test]
    fn a_mounted_config_map_must_allow_a_new_cluster_explicitly() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_bootstrap(&directory.path().join("not-mounted")).unwrap(), Bootstrap::Undecided);
        assert_eq!(read_bootstrap(directory.path()).unwrap(), Bootstrap::Undecided);
        for (text, state) in [("new\n", Some(Bootstrap::New)), ("existing", Some(Bootstrap::Existing)), ("yes", None)] {
            fs::write(directory.path().join(Bootstrap::KEY), text).unwrap();
            assert_eq!(read_bootstrap(directory.path()).ok(), state);
        }
    }
}
