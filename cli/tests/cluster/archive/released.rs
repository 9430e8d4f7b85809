//! This version exports the archive that release 1f126044 wrote, and the exports restore the state that its member had.
//!
//! The archive has three bases and 13 segments, from two runs of one member:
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

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_release_restores_its_recorded_states() {
    for (revision, plain_sum, json_sum) in STATES {
        let archive = Golden::unpack("../node/tests/released/archive-1f126044/archive.tar.xz");
        assert!(archive.ok("archive verify archive").contains("revisions 1 to 49"));
        archive.ok(&format!("archive export archive out.db --revision={revision}"));
        let peer = format!("unix://{}", archive.path("peer.sock").display());
        let cluster = format!("--initial-cluster=default={peer} --initial-advertise-peer-urls={peer}");
        archive.ok(&format!("snapshot restore out.db --data-dir=data {cluster}"));
        let mut server = Server::start_with(archive.0.path(), "unix", &["--enable-v2".to_owned()]).await;

        let get = |format| {
            let words = ["get", "", "--from-key", "--user=root:sample", "-w", format];
            quoratectl(&server.endpoint, &words).output().unwrap().stdout
        };
        assert_eq!(format!("{:x}", Sha256::digest(get("simple"))), plain_sum, "revision {revision}");
        let kvs = kvs_as_jq_prints_them(&String::from_utf8(get("json")).unwrap());
        assert_eq!(format!("{:x}", Sha256::digest(kvs)), json_sum, "revision {revision}");
        let v2 = quoratectl(&server.endpoint, &["get", "/old/key"]).env("ETCDCTL_API", "2").output().unwrap();
        assert_eq!(v2.stdout, b"v2-value\n", "revision {revision}: {v2:?}");
        server.stop().await;
    }
}
