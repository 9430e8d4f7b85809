//! Backups of a cluster that has only v2 authentication.

use crate::processes::{Cluster, command, ctl, quoratectl};

#[test]
fn a_backup_of_protected_v2_data_needs_the_v2_password() {
    let (folder, cluster) = (tempfile::tempdir().unwrap(), Cluster::start_with_v2(1));
    let endpoint = format!("http://{}", cluster.endpoints[0]);
    for words in [&["set", "/key", "protected"][..], &["user", "add", "root:pw"], &["auth", "enable"]] {
        let output = command(quoratectl(), &endpoint, words).env("ETCDCTL_API", "2").output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let file = folder.path().join("backup.db");
    let save = |user| ctl(&endpoint, &[user, "snapshot", "save", file.to_str().unwrap()]);
    for output in ["--user=", "--user=root:wrong"].map(save) {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("v2 authentication") && !file.exists(), "{error}");
    }
    assert!(save("--user=root:pw").status.success());
    assert!(String::from_utf8_lossy(&std::fs::read(&file).unwrap()).contains("protected"));
}
