//! This version opens the data directories of released versions without losing data, and keeps their feature level.
//!
//! `released/format-<n>-<commit>` was written by that release, and `ci/lint/versions.py` checks that none is missing.
//! The data consists of 40 keys under `/a/` (half of them overwritten), a compaction at revision 25, 700 keys
//! under `/b/`, a lease, users and a role. There are directories of a member that stopped cleanly, of a member that was
//! killed, and of three members that were killed. `one-merged` has flushed and merged tables, and a compacted log.
//! `one-restored` has the rows and the log entries of an online restore.
//! `cli/tests/cluster/archive/released.rs` reads `released/archive-<commit>`.

use std::path::Path;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::quorate::quota::v1::ListQuotasRequest;
use quorate_api::quorate::quota::v1::quotas_client::QuotasClient;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::calls::put;
use crate::compression::check_format;
use crate::level::{active_level, wait_for_baseline};
use crate::process::{Node, released, start_all, started_alone, unpack};
use crate::v2;

fn keys(from: &str, to: &str, revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: from.to_owned().into(), range_end: to.to_owned().into(), revision, ..Default::default() }
}

/// Compares everything the member serves with what was written, and writes one more key.
async fn check(node: &Node, hash: u32, lease: i64, members: usize) {
    let channel = node.channel().await;
    let reply = node.hash_kv(764).await;
    assert_eq!(
        (reply.hash, reply.compact_revision, reply.hash_revision),
        (hash, 25, 764),
        "all keys and their history"
    );

    let mut kv = node.kv().await;
    let value = |kv: &quorate_api::mvccpb::KeyValue| String::from_utf8(kv.value.to_vec()).unwrap();
    let now = kv.range(keys("/a/1", "/a/10", 0)).await.unwrap().into_inner();
    assert_eq!((value(&now.kvs[0]), now.kvs[0].version), ("w1".to_owned(), 2));
    let before = kv.range(keys("/a/10", "/a/11", 50)).await.unwrap().into_inner();
    assert_eq!((value(&before.kvs[0]), before.kvs[0].version), ("v10".to_owned(), 1));
    assert_eq!(kv.range(keys("/b/", "/b0", 0)).await.unwrap().into_inner().count, 700);
    let leased = kv.range(keys("/leased", "/leased\0", 0)).await.unwrap().into_inner();
    assert_eq!(leased.kvs[0].lease, lease);

    let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
    let left = LeaseClient::new(channel.clone()).lease_time_to_live(request).await.unwrap().into_inner();
    assert_eq!((left.granted_ttl, left.keys.len()), (31_536_000, 1));
    assert!(left.ttl > 31_000_000, "{left:?}");

    let mut auth = AuthClient::new(channel.clone());
    assert_eq!(auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users, ["ann", "root"]);
    let role = auth.role_get(pb::AuthRoleGetRequest { role: "reader".to_owned() }).await.unwrap().into_inner();
    assert_eq!(role.perm.len(), 1);
    let login = pb::AuthenticateRequest { name: "ann".to_owned(), password: "secret".to_owned() };
    let refused = auth.authenticate(login).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: authentication is not enabled", "as it was");

    let mut cluster = pb::cluster_client::ClusterClient::new(channel);
    let list = cluster.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner();
    assert_eq!(list.members.len(), members);
    assert!(kv.put(put("new", "v")).await.unwrap().into_inner().header.unwrap().revision > 764);
}

/// A release's directory, its feature level, and the hash and the lease of `one-clean`, `one-killed` and `three`.
type Release = (&'static str, u32, [(u32, i64); 3]);

const RELEASES: [Release; 9] = [
    (
        "format-1-92f2cb0",
        1,
        [
            (4_141_123_786, 7_083_664_116_812_049_135),
            (1_101_708_910, 7_083_811_140_765_083_746),
            (2_427_548_607, 7_083_727_440_452_073_429),
        ],
    ),
    (
        "format-1-3284556",
        3,
        [
            (2_206_258_978, 7_083_815_945_574_842_045),
            (2_796_951_523, 7_083_762_851_827_146_911),
            (569_570_410, 7_083_812_971_149_951_741),
        ],
    ),
    (
        "format-1-af9b246",
        4,
        [
            (2_900_132_560, 7_083_835_004_431_003_563),
            (3_151_487_031, 7_083_865_235_366_225_108),
            (2_119_575_839, 7_083_764_672_116_870_101),
        ],
    ),
    (
        "format-1-1f126044",
        4,
        [
            (3_861_050_310, 7_083_644_995_194_807_919),
            (3_933_842_335, 7_083_599_865_236_386_514),
            (3_287_592_467, 7_083_861_573_286_500_727),
        ],
    ),
    (
        "format-2-ea0107de",
        6,
        [
            (1_544_758_005, 7_083_805_738_514_348_369),
            (1_195_375_191, 7_083_875_553_109_670_000),
            (3_331_378_864, 7_083_613_766_126_759_786),
        ],
    ),
    (
        "format-2-51eb9c9a",
        7,
        [
            (3_712_432_243, 7_083_619_232_030_129_748),
            (3_364_249_414, 7_083_626_798_474_494_498),
            (1_560_995_758, 7_083_659_491_737_611_386),
        ],
    ),
    (
        "format-2-0d62be27",
        8,
        [
            (533_557_847, 7_083_695_307_660_155_101),
            (317_988_458, 7_083_830_992_940_244_161),
            (220_694_918, 7_083_826_448_878_614_039),
        ],
    ),
    (
        "format-2-fc3f1ddb",
        9,
        [
            (273_821_233, 7_083_698_754_661_232_411),
            (3_266_277_862, 7_083_669_589_819_643_794),
            (3_229_390_092, 7_083_657_536_716_799_083),
        ],
    ),
    (
        "format-2-bbe29940",
        10,
        [
            (2_447_690_994, 7_083_774_765_429_077_339),
            (43_401_733, 7_083_857_962_325_499_137),
            (3_255_023_794, 7_083_637_655_436_185_631),
        ],
    ),
];

/// One test, since all of these members are at the same addresses.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn data_directories_of_all_formats_open_whole() {
    for (release, level, [clean, killed, three]) in RELEASES {
        for (archive, (hash, lease)) in [("one-clean", clean), ("one-killed", killed)] {
            let folder = tempfile::tempdir().unwrap();
            unpack(&format!("released/{release}/{archive}.tar.xz"), folder.path());
            let mut nodes = released(folder.path(), 1, 3810);
            for _ in 0..2 {
                nodes[0].start_and_wait();
                check(&nodes[0], hash, lease, 1).await;
                wait_for_baseline(&nodes[0]).await;
                check_format(&nodes[0]).await;
                nodes[0].kill();
            }
        }

        let folder = tempfile::tempdir().unwrap();
        unpack(&format!("released/{release}/three.tar.xz"), folder.path());
        let mut nodes = released(folder.path(), 3, 3810);
        // The cluster keeps its level until the last member runs.
        start_all(&mut nodes[..2]);
        for node in &nodes[..2] {
            check(node, three.0, three.1, 3).await;
            assert_eq!(active_level(node).await, level, "{release}");
        }
        nodes[2].start_and_wait();
        for node in &nodes {
            wait_for_baseline(node).await;
            check_format(node).await;
            check(node, three.0, three.1, 3).await;
        }
    }
}

/// The SHA-256 of what `etcdctl get "" --from-key --rev <revision>` prints.
async fn digest(node: &Node, revision: i64) -> String {
    let mut kv = node.kv().await.max_decoding_message_size(usize::MAX);
    let mut digest = Sha256::new();
    for kv in kv.range(keys("\0", "\0", revision)).await.unwrap().into_inner().kvs {
        [&kv.key[..], b"\n", &kv.value[..], b"\n"].iter().for_each(|bytes| digest.update(bytes));
    }
    hex::encode(digest.finalize())
}

/// Starts the member `one-merged` of `release`. It got 30,000 keys, 20,000 overwrites, a range delete, a compaction at
/// revision 45,000 and 6,000 more puts.
fn start_merged(release: &str, folder: &Path) -> Node {
    unpack(&format!("released/{release}/one-merged.tar.xz"), folder);
    start_single(folder)
}

/// Starts the only member of a sample that was unpacked into `folder`.
fn start_single(folder: &Path) -> Node {
    // A single member can run at any address.
    started_alone(folder, &["--enable-v2", "--data-dir", folder.join("m1").to_str().unwrap()])
}

async fn newest_hash(node: &Node) -> (u32, i64) {
    let reply = node.hash_kv(0).await;
    (reply.hash, reply.hash_revision)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: unpacks 200 MB"]
async fn merged_tables_and_a_compacted_log_open_whole() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_merged("format-1-3284556", folder.path());
    assert_eq!(digest(&node, 0).await, "4c8055e6b12fe83c82ce816928fa69f23832c840dd978a6e85646e9b2c557ede");
    assert_eq!(digest(&node, 45_000).await, "399160bbd07faa56d47d0f104e12e3806c9df3402f85e0c0cc25c56b24513b97");
    assert_eq!(newest_hash(&node).await, (524_922_559, 56_002));
    wait_for_baseline(&node).await;
}

/// One v2 key was written before the merges, and one after them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: unpacks 200 MB"]
async fn merged_tables_with_v2_keys_open_whole() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_merged("format-1-1f126044", folder.path());
    assert_eq!(digest(&node, 0).await, "c51866432f28a5a96f5824fa3d809cf9eb3987e5f221ad114f000f8204705f71");
    assert_eq!(digest(&node, 45_000).await, "6967064f5d761a4392c44b5576b09d86fedb6856123513d6768a48e0b52f44c8");
    assert_eq!(newest_hash(&node).await, (525_403_913, 56_002));
    wait_for_baseline(&node).await;
    let expected: Value = serde_json::from_str(include_str!("released/format-1-1f126044/one-merged.v2.json")).unwrap();
    assert_eq!(v2::keys(&node, "GET /?recursive=true&sorted=true", ""), expected);
}

/// All releases with format 2 got the same writes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: unpacks and reads large stores"]
async fn merged_compressed_tables_open_whole() {
    for (release, ..) in RELEASES.into_iter().filter(|(release, ..)| !release.starts_with("format-1-")) {
        let folder = tempfile::tempdir().unwrap();
        let node = start_merged(release, folder.path());
        let digests = [
            "049394f85994af1edb1ff8fa390d394edf03de57ea41727fa41e2571c82d174b",
            "11e904d4a33daecf99eb3dcc7e2146693a02854a42919104c15dc7ff8f35b59b",
        ];
        assert_eq!([digest(&node, 0).await, digest(&node, 45_000).await], digests, "{release}");
        assert_eq!(newest_hash(&node).await, (2_324_582_392, 56_002), "{release}");
        wait_for_baseline(&node).await;
        let file = format!("{}/tests/released/{release}/one-merged.v2.json", env!("CARGO_MANIFEST_DIR"));
        let expected: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        assert_eq!(v2::keys(&node, "GET /?recursive=true&sorted=true", ""), expected, "{release}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: unpacks a large store"]
async fn prefix_quotas_keep_their_limits_and_their_usage() {
    for release in ["format-2-fc3f1ddb", "format-2-bbe29940"] {
        let folder = tempfile::tempdir().unwrap();
        let node = start_merged(release, folder.path());
        let reply =
            QuotasClient::new(node.channel().await).list_quotas(ListQuotasRequest {}).await.unwrap().into_inner();
        let rules: Vec<_> =
            reply.quotas.iter().map(|it| (&it.prefix[..], it.each, it.limit_bytes, it.used_bytes)).collect();
        let mut kv = node.kv().await.max_decoding_message_size(usize::MAX);
        let live = kv.range(keys("/k/", "/k0", 0)).await.unwrap().into_inner().kvs;
        let live_bytes = live.iter().map(|kv| (kv.key.len() + kv.value.len() + 64) as u64).sum();
        assert_eq!(
            rules,
            [(&b"/k/"[..], false, 1 << 30, live_bytes), (&b"/tenants/"[..], true, 3 << 20, 0)],
            "{release}"
        );
    }
}

/// The member got 200 keys and a lease, a backup, more puts, the restore of that backup, and more puts again. Without its
/// applied state, it executes the restore again from its log.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: unpacks 130 MB twice"]
async fn a_restore_of_a_release_gives_the_same_state_from_its_rows_and_from_its_log() {
    const LEASE: i64 = 0x624e_19ed_83b1_e567;
    for replays_log in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        unpack("released/format-2-bbe29940/one-restored.tar.xz", folder.path());
        if replays_log {
            std::fs::remove_dir_all(folder.path().join("m1/member/kv")).unwrap();
        }
        let node = start_single(folder.path());
        let expected = "113151c429a478471b30af48b0eafd7eed3f7ef4cae774a3b667ff53eb161b90";
        assert_eq!(digest(&node, 0).await, expected, "replays the log: {replays_log}");
        assert_eq!(newest_hash(&node).await, (3_934_015_285, 22_166_445_978_088), "replays the log: {replays_log}");
        assert_eq!(active_level(&node).await, 10);

        let mut leases = LeaseClient::new(node.channel().await);
        let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
        let left = leases.lease_time_to_live(request).await.unwrap().into_inner();
        assert_eq!((left.granted_ttl, left.keys), (31_536_000, vec!["/leased".into()]));
        let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
        let renewed = leases.lease_keep_alive(renewal).await.unwrap().into_inner().message().await.unwrap().unwrap();
        assert_eq!(renewed.ttl, 31_536_000, "its owner may still be running");
    }
}
