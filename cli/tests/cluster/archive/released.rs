//! This version exports the archives that releases wrote, and the exports restore the states that their members had.
//!
//! The archive of 1f126044 has three bases and 13 segments, from two runs of one member:
//!
//! - Revisions 2 to 37 put binary, empty and large values, and keys with leases. The v2 key `/old/key` is as old.
//! - Revisions 38 to 44 have deletes, a transaction, a revoked and an expired lease, a compaction, and users.
//! - Revisions 45 to 49 follow a restart. Authentication is enabled after revision 46.

use sha2::{Digest as _, Sha256};

use super::{Golden, Server, quoratectl};

/// A revision, and two SHA-256 sums that were taken from the live member. The first covers the output of
/// `etcdctl get "" --from-key`. The second covers the line that `jq -c .kvs` prints for the JSON output.
const STATES: [(u32, &str, &str); 3] = [
    (
        37,
        "f729a83c4f29e2aa70e1b19ea9cad864a36f9d2dd3074dccda95305c492f7e25",
        "d6dcb936aaa874ce11897fa710af6432a365af198415da852cbabeb38ef41e9f",
    ),
    (
        45,
        "207a1f70bcba88565b7e2295fe5a5aeca4620deba1330b7d48ad1c1536ad687a",
        "dfc59d55f6edd9cdde0782f9b6ba95e3530fdc7ccb43b4d6f443924ccb2060ad",
    ),
    (
        49,
        "7f2c66bae94d8353aec9d34605619ce2085a553f078246aba7a65c490da98f8c",
        "62678545c02a12256a019cbf9e0181f3db6f8a19159e6465006db8981015e84e",
    ),
];

/// Returns the output of `jq -c .kvs` for a range's `json`. The sums come from jq 1.6, which rounds lease IDs to 53 bits.
fn kvs_as_jq_prints_them(json: &str) -> String {
    let mut parts = json[json.find('[').unwrap()..=json.rfind(']').unwrap()].split(r#""lease":"#);
    let mut line = parts.next().unwrap().to_owned();
    for part in parts {
        let (id, rest) = part.split_once('}').unwrap();
        line += &format!(r#""lease":{}}}{rest}"#, id.parse::<f64>().unwrap());
    }
    line + "\n"
}

/// Unpacks a release's archive. `ci/lint/versions.py` checks that this file names the directory of each release.
fn sample(directory: &str) -> Golden {
    Golden::unpack(&format!("../node/tests/released/{directory}/archive.tar.xz"))
}

/// Restores `out.db`, and starts a member on it.
async fn start_export(archive: &Golden) -> Server {
    let peer = format!("unix://{}", archive.path("peer.sock").display());
    let cluster = format!("--initial-cluster=default={peer} --initial-advertise-peer-urls={peer}");
    archive.ok(&format!("snapshot restore out.db --data-dir=data {cluster}"));
    Server::start_with(archive.0.path(), "unix", &["--enable-v2".to_owned()]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_release_restores_its_recorded_states() {
    for (revision, plain_sum, json_sum) in STATES {
        let archive = sample("archive-1f126044");
        assert!(archive.ok("archive verify archive").contains("revisions 1 to 49"));
        archive.ok(&format!("archive export archive out.db --revision={revision}"));
        let mut server = start_export(&archive).await;

        let get = |format| {
            let words = ["get", "", "--from-key", "--user=root:sample", "-w", format];
            quoratectl(&server.endpoint, &words).output().unwrap().stdout
        };
        assert_eq!(hex::encode(Sha256::digest(get("simple"))), plain_sum, "revision {revision}");
        let kvs = kvs_as_jq_prints_them(&String::from_utf8(get("json")).unwrap());
        assert_eq!(hex::encode(Sha256::digest(kvs)), json_sum, "revision {revision}");
        let v2 = quoratectl(&server.endpoint, &["--username=root:sample", "get", "/old/key"])
            .env("ETCDCTL_API", "2")
            .output()
            .unwrap();
        assert_eq!(v2.stdout, b"v2-value\n", "revision {revision}: {v2:?}");
        server.stop().await;
    }
}

/// These archives hold the same 440 puts. The revisions after 21 are encrypted for `sample.key`, and most of them are in
/// merged segments.
#[tokio::test(flavor = "multi_thread")]
async fn the_encrypted_archives_of_releases_restore_their_recorded_states() {
    for release in ["archive-ea0107de", "archive-51eb9c9a", "archive-0d62be27", "archive-fc3f1ddb", "archive-bbe29940"]
    {
        for (revision, sum) in [
            (21, "4b7f1a3fd21501a2b272e1033ffd905d144c6234620b643a5c5bb6df2dcf1318"),
            (32, "bf8111e3584f28c57cf376575843c1655a337e9ab00a16c484b89741fe4d574d"),
            (441, "b1d20cb95697b18a8c1505bbe0ab4351b7b1116a08acbf1f19d0d6bae85b62aa"),
        ] {
            let archive = sample(release);
            let identity = "--archive-identity-file=sample.key";
            archive.ok(&format!("archive export archive out.db --revision={revision} {identity}"));
            let mut server = start_export(&archive).await;
            let keys = quoratectl(&server.endpoint, &["get", "", "--from-key"]).output().unwrap().stdout;
            assert_eq!(hex::encode(Sha256::digest(keys)), sum, "{release}, revision {revision}");
            server.stop().await;
        }
    }
}

/// This archive has one base, and a restore at feature level 10 in its segments. It continues the sample `one-restored`, and
/// was written by the first build of 0.6.0, which differs from 0.5.0 only in the level that it supports.
#[test]
fn an_archive_with_a_restore_of_a_release_replays_to_its_recorded_states() {
    for (revision, sum) in [
        // The last state before the restore, the restored state, and the newest state.
        (22_166_445_978_091_i64, "a2b7f6798b715b54c42e88744ee2e21ce75983cc8c64d60e67fb6e450146637a"),
        (22_166_930_745_311, "eb5446f55b7f34618828445479aa3f0272d2e1434d0c21ebef16cb139784bbe8"),
        (22_166_930_745_313, "842e08b2e8fffc48dc5c57c798b120e0afbc44cc2c309942ac522b3c288280b0"),
    ] {
        let archive = Golden::unpack("../node/tests/released/archive-bbe29940/restored.tar.xz");
        assert!(archive.ok("archive verify archive").contains("revisions 22166445978088 to 22166930745313"));
        archive.ok(&format!("archive export archive out.db --revision={revision}"));
        let keys = archive.ok("get / --prefix --snapshot=out.db");
        assert_eq!(hex::encode(Sha256::digest(keys)), sum, "revision {revision}");
        let leased = archive.ok("get /leased --snapshot=out.db -w=json");
        assert!(leased.contains(r#""lease":7083627771807786343"#), "revision {revision}: {leased}");
    }
}
