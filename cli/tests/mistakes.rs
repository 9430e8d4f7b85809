//! A table of setup mistakes and ailments on real processes. Each call of `names` is a row: the endpoints and flags, the cause
//! that `doctor` and `status` must name, and the advice. Rows share members where they can.

mod site;

use std::io::{Read as _, Write as _};

use site::Site;

const CERTIFICATES: &str = "cert create $dir/pki m0=127.0.0.1 m1=127.0.0.1 --client root";
const OTHER_CERTIFICATES: &str = "cert create $dir/other m0=127.0.0.1 m1=127.0.0.1 --client root";
const SERVER_FILES: &str = "--cert-file=$dir/pki/members/m0/server.crt --key-file=$dir/pki/members/m0/server.key";
const PEER_FILES: &str = "--peer-cert-file=$dir/pki/members/m#/peer.crt --peer-key-file=$dir/pki/members/m#/peer.key \
                          --peer-trusted-ca-file=$dir/pki/members/m#/peer-ca.crt";
const CA: &str = "--cacert=$dir/pki/clients/root/ca.crt";

#[test]
fn wrong_endpoints() {
    let web_server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let web_address = web_server.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in web_server.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]).and_then(|_| stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n"));
        }
    });
    Site::new()
        .healthy(1, "--listen-metrics-urls=http://$c2")
        .names("$free", "refuses connections", "start the server")
        .names("127.0.0.1", "has no port number", "add the client port")
        .names("htp://$c0", "is not a valid address", "http://HOST:PORT")
        .names("unix://$dir/none", "has no socket file", "correct the path")
        .names("$p0", "is not an etcd client port", "--listen-client-urls")
        .names("$c2", "is not an etcd client port", "--listen-client-urls")
        .names(&web_address, "is not an etcd client port", "--listen-client-urls")
        .names("https://$c0 --insecure-skip-tls-verify", "does not use TLS", "use http://")
        .start(&[1], 2, "--initial-cluster=m1=http://$p1")
        .until("--endpoints=$c0,$c1 doctor -w json", &["belong to 2 clusters", "member add"]);
}

#[test]
fn client_tls() {
    let https = "--listen-client-urls=https://$c0 --advertise-client-urls=https://$c0 --client-cert-auth \
                 --trusted-ca-file=$dir/pki/members/m0/ca.crt";
    let stranger = "--cert=$dir/other/clients/root/client.crt --key=$dir/other/clients/root/client.key";
    Site::new()
        .run(CERTIFICATES)
        .run(OTHER_CERTIFICATES)
        .healthy(1, &format!("{PEER_FILES} --allow-plaintext-urls"))
        .until("--endpoints=$c0 doctor -w json", &["it has --peer-cert-file, but no https:// URL", r#"!"kind":"tls""#])
        .healthy(1, &format!("{SERVER_FILES} {PEER_FILES} --allow-plaintext-urls"))
        .names("$c0", "it has --cert-file, but no https:// URL", "--listen-client-urls")
        .names(&format!("$c0 {CA}"), "it has --cert-file, but no https:// URL", "!remove the certificate flags")
        .start(&[0], 1, &format!("{SERVER_FILES} {https}"))
        .names("$c0", "requires TLS", "--cacert")
        .names(
            &format!("http://$c0 {CA} --insecure-transport"),
            "certificate flags have no effect",
            "use https:// in --endpoints",
        )
        .names("$c0 --cacert=$dir/other/clients/root/ca.crt", "untrusted certificate authority", "--cacert")
        .names(&format!("$c0 {CA}"), "requires a client certificate", "--cert and --key")
        .names(&format!("$c0 {CA} {stranger}"), "rejects the client certificate", "--cert and --key");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn peer_certificates_from_different_authorities() {
    let flags = format!(
        "{PEER_FILES} --listen-peer-urls=https://$p# --initial-advertise-peer-urls=https://$p# \
         --initial-cluster=m0=https://$p0,m1=https://$p1"
    );
    Site::new()
        .run(CERTIFICATES)
        .run(OTHER_CERTIFICATES)
        .start(&[0], 2, &flags)
        .start(&[1], 2, &flags.replace("/pki/", "/other/"))
        .names("$c0", "unknown authority", "--peer-trusted-ca-file");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn a_peer_refuses_the_certificate_of_a_member() {
    let flags = format!(
        "{PEER_FILES} --listen-peer-urls=https://$p# --initial-advertise-peer-urls=https://$p# \
         --initial-cluster=m0=https://$p0,m1=https://$p1"
    );
    let stranger = "--peer-cert-file=$dir/other/members/m1/peer.crt --peer-key-file=$dir/other/members/m1/peer.key";
    Site::new()
        .run(CERTIFICATES)
        .run(OTHER_CERTIFICATES)
        .healthy(2, &flags)
        .run("user add root:right")
        .run("user grant-role root root")
        .run("auth enable")
        .start(&[1], 2, &format!("{flags} {stranger}"))
        .names("$c1 --user=root:right", "remote error: tls: unknown certificate authority", "--peer-cert-file")
        .names("$c0 --user=root:right", "certificate is signed by an unknown authority", "--peer-trusted-ca-file");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn new_addresses_that_the_flags_do_not_list() {
    let moved = "--listen-peer-urls=http://$free --initial-advertise-peer-urls=http://$free";
    Site::new()
        .healthy(2, "")
        .start(&[1], 2, moved)
        .names("$c1", "it does not answer at the peer URLs in the member list", "waiting does not help")
        .kill(&[0])
        .names("$c1", "Its peer URLs are not those in the member list", "!wait, or")
        .start(&[0], 2, "")
        .start(&[1], 2, &format!("{moved} --initial-cluster=m0=http://$p0,m1=http://$free"))
        .until("--endpoints=$c0 member list", &["m1, http://$free"]);
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn a_missing_initial_member_and_another_token() {
    Site::new()
        .start(&[0, 1], 3, "")
        .names("$all", "its new cluster is waiting for m2", "cannot connect to m2 at http://$p2 (connection refused)")
        .start(&[2], 3, "--initial-cluster-token=other")
        .names("$c0", "m2 at http://$p2 belongs to another cluster", "--initial-cluster-token");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn an_initial_member_that_has_run_alone() {
    Site::new()
        .healthy(1, "")
        .start(&[0, 1, 2], 3, "")
        .names("$all", "m0 at http://$p0 belongs to another cluster", "!start m0")
        .until("--endpoints=$c0 doctor", &["m0 has existing data of its own cluster"]);
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn an_added_member() {
    Site::new()
        .healthy(1, "")
        // A member that starts before it is added prepares a cluster of its own.
        .start(&[1], 2, "")
        .until("--endpoints=$c1 --dial-timeout=500ms doctor -w json", &["another cluster"])
        .kill(&[1])
        .run("member add m1 --learner --peer-urls=http://$p1")
        .names("$c0", "was added but has never started", "start the member, or remove it")
        .start(&[1], 2, "")
        .names("$c0", "belongs to another cluster", "--initial-cluster-state=existing")
        .start(&[1], 2, "--data-dir=$dir/new")
        .until("--endpoints=$c0 status", &["is healthy: 2 of 2"])
        .names("$c1", "is a learner", "the endpoint of a voter");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn wrong_urls_of_a_member() {
    Site::new()
        .healthy(3, "")
        .start(&[2], 3, "--advertise-client-urls=http://$free")
        .names("$c0", "its client URL http://$free refuses connections", "--advertise-client-urls")
        .start(&[2], 3, "--advertise-client-urls=http://$c1")
        .names("$c0", "advertises http://$c1, but member", "--advertise-client-urls")
        .healthy(3, "")
        .start(&[2], 3, "--listen-peer-urls=http://$free")
        .names("$c0", "cannot connect to m2 at http://$p2 (connection refused)", "m2's --listen-peer-urls")
        .start(&[2], 3, "--data-dir=$dir/new --initial-cluster=m2=http://$p2")
        .names("$c0", "but a member of another cluster", "--data-dir");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn stopped_and_hung_members() {
    Site::new()
        .healthy(3, "")
        .pause(&[2])
        .names("$all", "accepts connections, but does not respond", "!exited")
        .kill(&[2])
        .names("$c0", "refuses connections", "why it exited")
        .kill(&[1])
        .names("$c0", "has no leader", "start a majority")
        .start(&[0], 3, "")
        .names("$c0", "is starting", "cannot connect to m1");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn lost_disks() {
    let empty = "--data-dir=$dir/empty# --initial-cluster-state=existing";
    Site::new()
        .healthy(3, "")
        .kill(&[1, 2])
        .start(&[1], 3, empty)
        .until(
            "--endpoints=$all doctor -w json",
            &["lost their data (m1)", "that still have their data", "!does not help"],
        )
        .start(&[2], 3, empty)
        .names("$all", "too many voters have lost their data (m1, m2)", "recovery.md#lost-quorum")
        .until("--endpoints=$c0 doctor -w json", &["waiting does not help", "!start a majority", "!wait, or"])
        .kill(&[0])
        .names("$c1", "too many voters have lost their data (m1, m2)", "on their original data")
        .healthy(3, "");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn a_lost_disk_of_two_with_authentication() {
    Site::new()
        .healthy(2, "")
        .run("user add root:right")
        .run("user grant-role root root")
        .run("auth enable")
        .start(&[1], 2, "--data-dir=$dir/empty")
        .names("$c0 --user=root:right", "too many voters have lost their data", "!(m1)");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn a_member_that_was_restored_alone() {
    let cluster = "--name=m1 --initial-cluster=m0=http://$p0,m1=http://$p1 --initial-advertise-peer-urls=http://$p1";
    Site::new()
        .healthy(1, "")
        .run("snapshot save $dir/backup.db")
        .run(&format!("snapshot restore $dir/backup.db --data-dir=$dir/restored {cluster}"))
        .kill(&[0])
        .start(&[1], 2, "--data-dir=$dir/restored")
        .names("$c1", "waiting for m0 to start from the same backup", "#data-from-a-former-cluster");
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn logins() {
    Site::new()
        .healthy(2, "")
        .until("--endpoints=$c0 doctor -w json", &["has 2 voters and tolerates no failures"])
        .run("user add root:right")
        .run("user grant-role root root")
        .run("auth enable")
        .names("$c0", "has authentication enabled", "--user NAME")
        .names("$c0 --user=root:wrong", "rejects the user name or password", "--password")
        .kill(&[1])
        // `/setup` needs no login, so it must not show the URL.
        .names("$c0 --user=root:right", "has no leader", "at its peer URL (connection refused)");
}

#[test]
fn a_full_quota() {
    Site::new()
        .healthy(1, "--quota-backend-bytes=100000")
        .until(&format!("--endpoints=$c0 put k {}", "x".repeat(30_000)), &["database space exceeded"])
        .names("$c0", "NOSPACE", "del unneeded keys");
}
