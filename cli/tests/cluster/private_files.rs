//! Files with users' data are private, also if they or their directories exist with wider permissions.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::command::{quoratectl, run};
use super::server::Server;

fn share(path: &Path) {
    fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
}

fn assert_private(path: &Path) {
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_makes_its_data_its_log_and_its_audit_log_private() {
    let folder = tempfile::tempdir().unwrap();
    let [wal, member, audit] = ["wal", "data/member", "audit.log"].map(|name| folder.path().join(name));
    fs::create_dir(&wal).unwrap();
    let flags = [format!("--wal-dir={}", wal.display()), format!("--audit-log={}", audit.display())];
    let mut server = Server::start_with(folder.path(), "unix", &flags).await;
    run(&server.endpoint, &["put", "k", "secret"]);
    server.stop().await;
    let has_secret = |path: &Path| fs::read(path).is_ok_and(|bytes| bytes.windows(6).any(|it| it == b"secret"));
    let segment = wal.read_dir().unwrap().map(|entry| entry.unwrap().path()).find(|path| has_secret(path)).unwrap();
    let paths = [segment, member, audit];
    paths.iter().for_each(|path| assert_private(path));

    paths.iter().for_each(|path| share(path));
    server.resume().await;
    paths.iter().for_each(|path| assert_private(path));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_exports_do_not_inherit_the_permissions_of_an_existing_file() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let [snapshot, part, redirected] = ["x.db", "x.db.part", "out"].map(|name| folder.path().join(name));
    fs::write(&part, "left behind").unwrap();
    share(&part);
    assert_eq!(run(&server.endpoint, &["snapshot", "save", snapshot.to_str().unwrap()]).0, Some(0));
    assert_private(&snapshot);

    for words in [&["export", "k"][..], &["snapshot", "save", "/dev/stdout"]] {
        let file = File::create(&redirected).unwrap();
        share(&redirected);
        assert!(quoratectl(&server.endpoint, words).stdout(file).output().unwrap().status.success(), "{words:?}");
        assert_private(&redirected);
    }
}
