//! Tests `upgrade finalize` and the notes about a pending upgrade, on a data directory of an earlier release.

use std::path::Path;
use std::process::Command;

use quorate_core::auth::Author;
use quorate_core::command::{self, Origin};
use quorate_core::entry::{Entry, FEATURE_LEVEL, Payload, Record};
use quorate_core::format::codec;
use quorate_core::operation::Proposal;
use quorate_core::request::{Member, MemberChange};
use quorate_core::{BootId, NodeId};
use quorate_member::wal::{self, Wal};
use quorate_storage::datadir::DataDir;

use super::command::run;
use super::server::Server;

/// Appends the addition of a learner to the log in `folder`. The learner never starts, so the level cannot rise.
fn add_stopped_learner(folder: &Path, id: NodeId) {
    let data_dir = DataDir::open(&folder.join("data")).unwrap();
    let (mut log, recovered) = Wal::open(data_dir.wal().unwrap(), wal::Options::default()).unwrap();
    let peer_urls = vec![format!("unix://{}/down.sock", folder.display())];
    let member = Member { id, name: String::new(), peer_urls, client_urls: Vec::new(), is_learner: true };
    let add = command::Command::Members(MemberChange::Add { member, learners_max: 1, strict: false });
    let origin = Origin { member: recovered.identity.member, boot_id: BootId(1), sequence: 1 };
    let payload = Payload::Command(codec::encode(&Proposal::new(origin.into(), add, Author::Member)));
    let entry = Entry { term: recovered.hard_state.term, index: log.last_index().next(), payload };
    log.append(&[Record::Entry(entry)]).unwrap();
    log.sync().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tar and xz"]
async fn an_upgrade_is_pending_until_all_members_are_running() {
    let folder = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/tests/released/format-1-3284556/one-clean.tar.xz");
    assert!(Command::new("tar").args(["-xf", archive]).current_dir(&folder).status().unwrap().success());
    std::fs::rename(folder.path().join("m1"), folder.path().join("data")).unwrap();
    add_stopped_learner(folder.path(), NodeId(0xd0d0));
    let server = Server::start(folder.path()).await;
    let succeeds = |line: &str| {
        let (code, output, error) = run(&server.endpoint, &Vec::from_iter(line.split(' ')));
        assert_eq!(code, Some(0), "{line}: {output}{error}");
        output
    };

    let (code, _, error) = run(&server.endpoint, &["upgrade", "finalize"]);
    assert!(code == Some(1) && error.contains("cannot finalize") && error.contains("d0d0"), "{error}");

    let (code, _, error) = run(&server.endpoint, &["quota", "set", "/a/", "1MiB"]);
    assert!(code == Some(1) && error.contains("prefix quotas need feature level 9"), "{error}");

    let note = format!("An upgrade from feature level 3 to {FEATURE_LEVEL} is pending");
    let status = succeeds("status");
    assert!(status.contains(&note), "{status}");
    assert!(succeeds("status -w json").contains(&format!(r#""pending_upgrade":{{"from":3,"to":{FEATURE_LEVEL}}}"#)));
    assert!(run(&server.endpoint, &["doctor", "-w", "json"]).1.contains(&note));

    succeeds("member remove d0d0");
    // The cluster rises by itself only to the baseline.
    succeeds("quota set /a/ 1MiB");
    let finalized = format!("Upgrade finalized. The cluster is at feature level {FEATURE_LEVEL}.\n");
    assert_eq!(succeeds("upgrade finalize"), finalized);
    let nothing = format!("Nothing to finalize. The cluster is at feature level {FEATURE_LEVEL}.\n");
    assert_eq!(succeeds("upgrade finalize"), nothing);
    assert!(!succeeds("status").contains("pending"));
}
