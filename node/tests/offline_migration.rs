//! An etcd data directory is either converted completely, exactly once, or left unchanged.
//!
//! `etcd/*.tar.xz` contains the directories of real servers that were killed after puts, a transaction, deletes,
//! compactions, and changes to leases, users and roles. The last changes are only in the write-ahead log, whose
//! preallocated zeros are truncated to 1 MiB. The expected results are etcd's own responses after it was started on the
//! same files.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::request_op::Request as Op;
use quorate_core::rng::Rng;
use quorate_launcher::programs;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use crate::auth::with;
use crate::calls::op;
use crate::datadir::files::copy;
use crate::etcd::Etcd;
use crate::process::{Node, cluster, released, start_all, unpack};

/// The members of these directories are at the same addresses.
static ADDRESSES: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

const PORT: u16 = 3910;

fn member(node: &Node) -> PathBuf {
    node.data_dir().parent().unwrap().join(&node.name).join("member")
}

/// Every file with its content: what must not change.
pub(crate) fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.push((path.strip_prefix(folder).unwrap().to_owned(), fs::read(&path).unwrap())),
        }
    }
    found.sort();
    found
}

async fn hash(node: &Node, revision: i64) -> (u32, i64, i64) {
    let reply = node.hash_kv(revision).await;
    (reply.hash, reply.compact_revision, reply.hash_revision)
}

/// Compares everything that the member serves with what etcd does.
async fn check(node: &Node, ids: &[u64]) {
    assert_eq!(hash(node, 367).await, (2_278_540_907, 100, 367), "all keys and their history");
    let mut leases = LeaseClient::new(node.channel().await);
    let list = leases.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    assert_eq!(list.iter().map(|lease| lease.id).collect::<Vec<_>>(), [7001]);
    let left = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7001, keys: true }).await.unwrap();
    let left = left.into_inner();
    assert!(left.ttl > 31_000_000 && left.keys == ["/leased"], "{left:?}");

    let mut auth = AuthClient::new(node.channel().await);
    assert_eq!(auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users, ["ann", "root"]);
    let ann = auth.user_get(pb::AuthUserGetRequest { name: "ann".to_owned() }).await.unwrap().into_inner();
    assert_eq!(ann.roles, ["reader"]);

    let mut members = ClusterClient::new(node.channel().await);
    let list = members.member_list(pb::MemberListRequest { linearizable: true }).await.unwrap().into_inner();
    assert_eq!(list.members.iter().map(|member| member.id).collect::<Vec<_>>(), ids);
    assert!(list.members.iter().all(|member| member.name.starts_with('m')), "{list:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn directories_of_killed_servers_are_converted_whole() {
    let _addresses = ADDRESSES.lock().await;
    for version in ["3.4.13", "3.5.21", "3.6.5", "3.7.1"] {
        let folder = tempfile::tempdir().unwrap();
        unpack(&format!("etcd/etcd-{version}.tar.xz"), folder.path());
        let mut node = released(folder.path(), 1, PORT).remove(0);
        let before = files(&member(&node));
        for _ in 0..2 {
            node.start_and_wait();
            check(&node, &[12_973_202_437_825_686_597]).await;
            node.kill();
        }
        node.start_and_wait();
        assert_eq!(node.write("/new").await.unwrap(), 368, "{version}");

        // Passwords hold, whether they were in the database or in the log.
        let mut auth = AuthClient::new(node.channel().await);
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        for name in ["root", "ann"] {
            let login = pb::AuthenticateRequest { name: name.to_owned(), password: "secret".to_owned() };
            assert!(auth.authenticate(login).await.is_ok(), "{name} of {version}");
        }
        assert_eq!(node.log().matches("took over etcd's data directory").count(), 1, "{}", node.log());

        // The original is as it was, and is not converted a second time.
        let original = member(&node).with_file_name("member.etcd");
        node.kill();
        fs::remove_file(original.join("taken-over")).unwrap();
        assert!(files(&original) == before, "the original was changed");
    }
}

/// Each of them has another part of the log in its database.
#[tokio::test(flavor = "multi_thread")]
async fn members_go_on_with_the_log_that_they_had_in_etcd() {
    let _addresses = ADDRESSES.lock().await;
    let ids = [10_182_860_718_736_050_894, 12_973_202_437_825_686_597, 15_909_027_825_422_432_491];
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1-three.tar.xz", folder.path());
    let mut nodes = released(folder.path(), 3, PORT);

    // A majority is enough.
    start_all(&mut nodes[..2]);
    check(&nodes[0], &ids).await;
    assert_eq!(nodes[1].write("/new").await.unwrap(), 368);
    // Who comes later follows.
    nodes[2].start_and_wait();
    for node in &nodes {
        check(node, &ids).await;
        assert_eq!(hash(node, 0).await, hash(&nodes[0], 0).await);
    }
    // The first one is not needed any more, so the others have all of it.
    nodes[0].kill();
    assert_eq!(nodes[2].write("/newer").await.unwrap(), 369);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_differed_from_etcd_is_rebuilt_if_it_restarts_after_the_switch() {
    let _addresses = ADDRESSES.lock().await;
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1-three.tar.xz", folder.path());
    let mut nodes = released(folder.path(), 3, PORT);
    start_all(&mut nodes);
    nodes[2].write("/new").await.unwrap();
    nodes[2].terminate();
    let mark = member(&nodes[2]).join("differs");
    fs::write(&mark, "another hash").unwrap();

    nodes[2].start();
    nodes[2].wait_log("starting over as a recovering member");
    nodes[2].wait_ready(2);
    assert_eq!(nodes[2].write("/newer").await.unwrap(), 369);
    assert!(!mark.exists());
}

/// (etcd: --wal-dir)
#[tokio::test(flavor = "multi_thread")]
async fn a_log_in_a_folder_of_its_own_is_converted() {
    let _addresses = ADDRESSES.lock().await;
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1.tar.xz", folder.path());
    let mut node = released(folder.path(), 1, PORT).remove(0);
    let wal = folder.path().join("wal");
    fs::rename(member(&node).join("wal"), &wal).unwrap();
    node.flag("--wal-dir", &wal.display().to_string());
    // An earlier attempt was interrupted.
    node.start_and_wait();
    node.kill();
    fs::remove_dir_all(member(&node)).unwrap();
    fs::rename(member(&node).with_file_name("member.etcd"), member(&node)).unwrap();
    fs::remove_file(member(&node).join("taken-over")).unwrap();
    for _ in 0..2 {
        node.start_and_wait();
        check(&node, &[12_973_202_437_825_686_597]).await;
        node.kill();
    }
    assert!(wal.join("0000000000000000-0000000000000000.wal").exists() && member(&node).join("wal").is_symlink());
}

/// The others are lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_is_converted_as_a_new_cluster() {
    let _addresses = ADDRESSES.lock().await;
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1-three.tar.xz", folder.path());
    let mut node = released(folder.path(), 3, PORT).remove(0);
    node.add_flags(&["--force-new-cluster", "--force-new-cluster-bump-revision=0"]);
    node.start_and_wait();
    check(&node, &[12_973_202_437_825_686_597]).await;
    assert_eq!(node.write("/new").await.unwrap(), 368);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_conversion_is_done_again_or_finished() {
    let _addresses = ADDRESSES.lock().await;
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1.tar.xz", folder.path());
    let mut node = released(folder.path(), 1, PORT).remove(0);
    let member = member(&node);
    let (original, new) = (member.with_file_name("member.etcd"), member.with_file_name("takeover"));

    // Killed while the new folder was made.
    fs::create_dir_all(new.join("member/wal")).unwrap();
    fs::write(new.join("member/wal/0000000000000001.wal"), "half of it").unwrap();
    node.start_and_wait();
    node.kill();
    assert!(!new.exists() && original.join("taken-over").exists());

    // Killed between the two renames.
    fs::create_dir(&new).unwrap();
    fs::rename(&member, new.join("member")).unwrap();
    fs::remove_file(original.join("taken-over")).unwrap();
    node.start_and_wait();
    check(&node, &[12_973_202_437_825_686_597]).await;
    node.kill();
    assert!(!new.exists() && original.join("taken-over").exists());

    // The original is not converted again.
    fs::rename(&member, folder.path().join("aside")).unwrap();
    fs::rename(&original, &member).unwrap();
    refused(&mut node, "it was taken over before, and its cluster may have accepted writes since");
}

/// The server ends with an error that has this text, and changes nothing.
fn refused(node: &mut Node, text: &str) {
    let member = member(node);
    let before = files(member.parent().unwrap());
    node.start();
    assert_eq!(node.wait_end(std::time::Duration::from_secs(60)), Some(1));
    assert!(node.log().contains(text), "{}", node.log());
    assert!(files(member.parent().unwrap()) == before, "the directory was changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_directories_are_refused_and_left_as_they_are() {
    let _addresses = ADDRESSES.lock().await;
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1.tar.xz", folder.path());
    let mut node = released(folder.path(), 1, PORT).remove(0);
    let (db, log) = (member(&node).join("snap/db"), member(&node).join("wal"));
    let whole = fs::read(&db).unwrap();
    File::options().write(true).open(&db).unwrap().set_len(20_480).unwrap();
    refused(&mut node, "the file is truncated: 20480 of at least");
    fs::write(&db, "an encrypted file, perhaps").unwrap();
    refused(&mut node, "invalid database");
    fs::write(&db, &whole).unwrap();

    let name = log.join("0000000000000000-0000000000000000.wal");
    let whole = fs::read(&name).unwrap();
    let mut damaged = whole.clone();
    damaged[9000] ^= 1;
    fs::write(&name, damaged).unwrap();
    refused(&mut node, "the write-ahead log is damaged: 0000000000000000-0000000000000000.wal at byte");
    File::create(&name).unwrap().set_len(1 << 40).unwrap();
    node.start();
    assert_eq!(node.wait_end(std::time::Duration::from_secs(60)), Some(1));
    assert!(node.log().contains(".wal: it has 1099511627776 bytes, and the limit is 2147483648"), "{}", node.log());
    fs::remove_file(&name).unwrap();
    refused(&mut node, "the write-ahead log is incomplete");
    fs::write(&name, &whole).unwrap();
    node.start_and_wait();
    check(&node, &[12_973_202_437_825_686_597]).await;
}

/// What `etcdutl snapshot restore` makes for each of three members; two of them are enough to begin.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdutl"]
async fn directories_that_etcdutl_restored_begin_with_a_majority() {
    let etcdutl = programs::etcd("etcdutl");
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup.db");
    unpack("etcd/etcd-3.7.1.tar.xz", folder.path());
    fs::copy(folder.path().join("m1/member/snap/db"), &backup).unwrap();
    let mut nodes = cluster(folder.path(), 3);
    for node in &nodes {
        let mut restore = programs::command(&etcdutl);
        restore.args(["snapshot", "restore", "--skip-hash-check"]).arg(&backup);
        for name in ["--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls"] {
            restore.args([name, &node.flag_value(name)]);
        }
        let output = restore.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    start_all(&mut nodes[1..]);
    let revision = nodes[1].write("/new").await.unwrap();
    nodes[0].start_and_wait();
    for node in &nodes {
        node.catch_up().await; // HashKV reads the local state, which may not have the put yet.
        assert_eq!(hash(node, revision).await, hash(&nodes[1], revision).await);
    }
}

/// The cluster was converted from etcd, and `etcdutl` restores two of its members. The incarnations of the third one
/// follow from the IDs, which are the same as before.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdutl"]
async fn a_member_that_was_converted_before_a_restore_stays_out() {
    let etcdutl = programs::etcd("etcdutl");
    let _addresses = ADDRESSES.lock().await;
    let folder = tempfile::tempdir().unwrap();
    unpack("etcd/etcd-3.7.1-three.tar.xz", folder.path());
    let mut nodes = released(folder.path(), 3, PORT);
    start_all(&mut nodes);
    nodes[0].write("/lost").await.unwrap();
    nodes.iter_mut().for_each(Node::kill);
    let backup = folder.path().join("backup.db");
    fs::copy(member(&nodes[0]).with_file_name("member.etcd").join("snap/db"), &backup).unwrap();
    let peers = nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect::<Vec<_>>().join(",");
    for node in &nodes[..2] {
        let data_dir = member(node).parent().unwrap().to_owned();
        fs::remove_dir_all(&data_dir).unwrap();
        let mut restore = programs::command(&etcdutl);
        restore.args(["snapshot", "restore", "--skip-hash-check", "--initial-cluster-token", "released"]).arg(&backup);
        restore.args(["--name", &node.name, "--initial-cluster", &peers, "--initial-advertise-peer-urls"]);
        restore.arg(node.peer_url()).arg("--data-dir").arg(&data_dir);
        let output = restore.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    nodes.iter_mut().for_each(Node::start);
    nodes[..2].iter_mut().for_each(|node| node.wait_ready(2));
    let revision = nodes[0].write("/new").await.unwrap();
    assert_eq!(nodes[2].wait_end(std::time::Duration::from_secs(60)), Some(1), "{}", nodes[2].log());
    assert_eq!(nodes[1].write("/new").await.unwrap(), revision + 1);
}

/// A client that is a user once authentication is on.
pub(crate) struct Client {
    channel: Channel,
    token: Option<String>,
}

impl Client {
    pub(crate) async fn connect(port: u16) -> Self {
        let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap().connect().await.unwrap();
        let mut client = Self { channel, token: None };
        client.log_in("root").await;
        client
    }

    async fn log_in(&mut self, name: &str) {
        let login = pb::AuthenticateRequest { name: name.to_owned(), password: "secret".to_owned() };
        let reply = AuthClient::new(self.channel.clone()).authenticate(login).await;
        self.token = reply.ok().map(|reply| reply.into_inner().token);
    }

    fn ask<T>(&self, message: T) -> Request<T> {
        with(self.token.as_deref().unwrap_or_default(), message)
    }

    /// One change of any kind; it may be refused.
    async fn change(&mut self, rng: &mut Rng) {
        let mut below = |n: u64| rng.below(n);
        let (lease, id) = (i64::try_from(below(4)).unwrap(), i64::try_from(1 + below(3)).unwrap());
        let key = |n: u64| format!("k{n}").into_bytes();
        let put = pb::PutRequest {
            key: key(below(12)).into(),
            value: vec![b'v'; usize::try_from(below(200)).unwrap()].into(),
            lease,
            ..Default::default()
        };
        let (from, to) = (key(below(12)), key(below(12)));
        let delete = pb::DeleteRangeRequest { key: from.into(), range_end: to.into(), ..Default::default() };
        let mut kv = KvClient::new(self.channel.clone());
        let mut leases = LeaseClient::new(self.channel.clone());
        let (user, role) = (format!("u{}", below(3)), format!("r{}", below(3)));
        let mut auth = AuthClient::new(self.channel.clone());
        let _ = match below(60) {
            0..30 => kv.put(self.ask(put)).await.is_ok(),
            30..34 => kv.delete_range(self.ask(delete)).await.is_ok(),
            34..44 => {
                let compare = pb::Compare { key: key(below(12)).into(), target: 1, ..Default::default() };
                let inner = pb::TxnRequest { success: vec![op(Op::RequestPut(put))], ..Default::default() };
                let success = vec![op(Op::RequestDeleteRange(delete)), op(Op::RequestTxn(inner.clone()))];
                let txn = pb::TxnRequest { compare: vec![compare], success, failure: inner.success };
                kv.txn(self.ask(txn)).await.is_ok()
            }
            44 => {
                let revision = i64::try_from(below(400)).unwrap();
                kv.compact(self.ask(pb::CompactionRequest { revision, physical: false })).await.is_ok()
            }
            45..48 => leases.lease_grant(self.ask(pb::LeaseGrantRequest { id, ttl: 9000 })).await.is_ok(),
            48 => leases.lease_revoke(self.ask(pb::LeaseRevokeRequest { id })).await.is_ok(),
            49..51 => {
                let user = pb::AuthUserAddRequest { name: user, password: "secret".into(), ..Default::default() };
                auth.user_add(self.ask(user)).await.is_ok()
            }
            51 => auth.role_add(self.ask(pb::AuthRoleAddRequest { name: role })).await.is_ok(),
            52..54 => auth.user_grant_role(self.ask(pb::AuthUserGrantRoleRequest { user, role })).await.is_ok(),
            54 => auth.role_delete(self.ask(pb::AuthRoleDeleteRequest { role })).await.is_ok(),
            55 => {
                let key = key(below(12)).into();
                let perm = Some(quorate_api::authpb::Permission { perm_type: 2, key, range_end: vec![0].into() });
                auth.role_grant_permission(self.ask(pb::AuthRoleGrantPermissionRequest { name: role, perm }))
                    .await
                    .is_ok()
            }
            56..58 => {
                self.log_in(if below(3) == 0 { "root" } else { &user }).await;
                true
            }
            _ => {
                let (member_id, alarm) = (below(3), 1 + i32::from(below(9) == 0));
                let action = 1 + i32::from(below(3) > 0);
                let mut client = MaintenanceClient::new(self.channel.clone());
                client.alarm(self.ask(pb::AlarmRequest { action, member_id, alarm })).await.is_ok()
            }
        };
    }

    /// All that the server knows, but times and who answers.
    pub(crate) async fn state(&self) -> Vec<String> {
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        let hash = maintenance.hash_kv(self.ask(pb::HashKvRequest { revision: 0 })).await.unwrap().into_inner();
        let revision = hash.header.unwrap().revision;
        let mut state = vec![format!("{revision} {} {}", hash.hash, hash.compact_revision)];
        let mut kv = KvClient::new(self.channel.clone());
        for revision in hash.compact_revision.max(1)..=revision {
            let all = vec![0_u8];
            let range =
                pb::RangeRequest { key: all.clone().into(), range_end: all.into(), revision, ..Default::default() };
            state.push(format!("{revision}: {:?}", kv.range(self.ask(range)).await.map(|it| it.into_inner().kvs).ok()));
        }
        let mut leases = LeaseClient::new(self.channel.clone());
        for id in 1..=3 {
            let question = pb::LeaseTimeToLiveRequest { id, keys: true };
            let mut left = leases.lease_time_to_live(self.ask(question)).await.unwrap().into_inner();
            left.keys.sort();
            state.push(format!("lease {id}: {} {:?}", left.granted_ttl, left.keys));
        }
        let mut auth = AuthClient::new(self.channel.clone());
        let status = auth.auth_status(self.ask(pb::AuthStatusRequest {})).await.unwrap().into_inner();
        state.push(format!("auth: {} {}", status.enabled, status.auth_revision));
        for name in ["root", "u0", "u1", "u2"].map(str::to_owned) {
            let user = auth.user_get(self.ask(pb::AuthUserGetRequest { name })).await;
            state.push(format!(
                "user: {:?}",
                user.map(|user| user.into_inner().roles).map_err(|it| it.message().to_owned())
            ));
        }
        for role in ["r0", "r1", "r2"].map(str::to_owned) {
            let role = auth.role_get(self.ask(pb::AuthRoleGetRequest { role })).await;
            state.push(format!(
                "role: {:?}",
                role.map(|role| role.into_inner().perm).map_err(|it| it.message().to_owned())
            ));
        }
        let mut alarms = maintenance.alarm(self.ask(pb::AlarmRequest::default())).await.unwrap().into_inner().alarms;
        alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id)); // etcd lists them in no order.
        state.push(format!("{alarms:?}"));
        state
    }
}

/// Random changes, the last ones in the write-ahead log alone: a start of etcd and one of Quorate make the same of them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn etcd_and_quorate_make_the_same_of_a_killed_server() {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok());
    for seed in seed.map_or(0..3, |seed| seed..seed + 1) {
        let mut rng = Rng::new(seed);
        let folder = tempfile::tempdir().unwrap();
        let theirs = folder.path().join("theirs.etcd");
        let etcd = Etcd::start(&theirs);
        let mut client = Client::connect(etcd.port).await;
        let mut auth = AuthClient::new(client.channel.clone());
        let root = pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
        auth.user_add(root).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        auth.user_grant_role(grant).await.unwrap();
        let enabled_at = rng.below(600);
        for n in 0..400 {
            if n == enabled_at {
                auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
                client.log_in("root").await;
            }
            client.change(&mut rng).await;
        }
        drop(etcd); // kill -9

        let mut node = cluster(folder.path(), 1).remove(0);
        copy(&theirs, &node.data_dir());
        let etcd = Etcd::start(&theirs);
        let expected = Client::connect(etcd.port).await.state().await;
        node.start_and_wait();
        let found = Client::connect(node.client_port).await.state().await;
        let differs = |(found, expected): &(&String, &String)| found != expected;
        let differences: Vec<_> = found.iter().zip(&expected).filter(differs).collect();
        assert!(differences.is_empty(), "SEED={seed}, found and expected: {differences:#?}");
        assert_eq!(found.len(), expected.len(), "SEED={seed}");
    }
}
