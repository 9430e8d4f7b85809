//! Tests `config show`, and the findings of `doctor` about flags.

use super::command::run;
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn differences_and_unsafe_flags_are_shown_to_root() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [one, two] = folders.each_ref().map(|folder| folder.path().display());
    let flags = |name: &str, more: &str| {
        let key = format!("{one}/{name}.key");
        std::fs::write(&key, name.repeat(32)).unwrap();
        let cluster = format!("--initial-cluster=m1=unix://{one}/peer.sock,m2=unix://{two}/peer.sock");
        let line = format!("--name={name} {cluster} --auth-token=jwt,sign-method=HS256,priv-key={key} {more}");
        Vec::from_iter(line.split(' ').map(str::to_owned))
    };
    let first = flags("m1", "--auto-compaction-retention=1 --snapshot-count=7777 --discovery-password=hunter2");
    let second = flags("m2", "--auto-compaction-retention=60m --max-txn-ops=64 --unsafe-no-fsync");
    let (m1, mut m2) = tokio::join!(
        Server::start_with(folders[0].path(), "unix", &first),
        Server::start_with(folders[1].path(), "unix", &second)
    );
    let ctl = |line: &str| run(&m1.endpoint, &Vec::from_iter(line.split(' ').chain(["--command-timeout=30s"])));

    let (code, shown, error) = ctl("config show");
    assert_eq!(code, Some(0), "{error}");
    let marked = Vec::from_iter(shown.lines().filter_map(|line| line.strip_prefix("* ")?.split(' ').next()));
    assert_eq!(marked, ["snapshot-count", "max-txn-ops", "auth-token", "unsafe-no-fsync"], "{shown}");
    let json = ctl("config show -w json").1;
    assert!(json.contains(r#"{"member":"m2","value":"64","source":"flag"}"#) && !json.contains("hunter2"), "{json}");

    let (code, found, _) = ctl("doctor -w json");
    assert_eq!((code, found.matches(r#""kind":"unequal-flags""#).count()), (Some(1), 2), "{found}");
    for text in ["--max-txn-ops: 128 on m1; 64 on m2", "differ in --auth-token", r#""m2","kind":"unsafe-flag""#] {
        assert!(found.contains(text), "{text}: {found}");
    }

    for line in ["user add root:pw", "user grant-role root root", "user add ann:pw", "auth enable"] {
        assert_eq!(ctl(line).0, Some(0), "{line}");
    }
    let (code, shown, error) = ctl("config show --user=ann:pw");
    assert!(code == Some(1) && shown.is_empty() && error.contains("needs the root role"), "{shown}{error}");
    let found = ctl("doctor -w json --user=ann:pw").1;
    assert!(found.contains("The flags were not checked") && !found.contains("fsync,"), "{found}");
    assert!(ctl("config show --user=root:pw").1.contains("* max-txn-ops"));

    assert_eq!(ctl("auth disable --user=root:pw").0, Some(0));
    m2.stop().await;
    let (code, shown, error) = ctl("config show");
    assert!(code == Some(0) && shown.contains("m2 is not shown"), "{shown}{error}");
}
