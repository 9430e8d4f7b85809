//! Tests the `cert` commands with OpenSSL and with running members, and the reports of expiry.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_launcher::{Cluster, programs};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::command::Going;
use super::server::Server;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The peer URL of a [`Server`] has no TLS.
const PLAIN_PEERS: &str = "--allow-plaintext-urls";
const AS_ROOT: &str =
    "--cacert pki/clients/root/ca.crt --cert pki/clients/root/client.crt --key pki/clients/root/client.key";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// A temporary directory in which shell commands run.
struct Shell(tempfile::TempDir);

impl Shell {
    fn after(script: &str) -> Self {
        let shell = Self(tempfile::tempdir().unwrap());
        shell.ok(script);
        shell
    }

    /// Returns stdout and stderr, as an error if a command fails.
    fn run(&self, script: &str) -> Result<String, String> {
        let programs = Path::new(env!("CARGO_BIN_EXE_quoratectl")).parent().unwrap().display();
        let path =
            format!("{programs}:{}/../node/deploy:{}", env!("CARGO_MANIFEST_DIR"), std::env::var("PATH").unwrap());
        let mut command = programs::command("sh");
        command.args(["-ec", &format!("exec 2>&1; {script}")]).current_dir(&self.0).env("PATH", path);
        let output = command.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn ok(&self, script: &str) -> String {
        self.run(script).unwrap_or_else(|output| panic!("{script}: {output}"))
    }

    fn fails(&self, script: &str, message: &str) {
        let output = self.run(script).expect_err(script);
        assert!(output.contains(message), "{script}: {output}");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        self.ok("find . -type f").lines().map(|name| (name.into(), std::fs::read(self.path(name)).unwrap())).collect()
    }

    fn member_flags(&self, name: &str) -> Vec<String> {
        let home = self.path("pki/members").join(name);
        let flags = ["cert", "key", "trusted-ca", "peer-cert", "peer-key", "peer-trusted-ca"];
        let files = ["server.crt", "server.key", "ca.crt", "peer.crt", "peer.key", "peer-ca.crt"];
        let flags = flags.iter().zip(files).map(|(flag, file)| format!("--{flag}-file={}", home.join(file).display()));
        flags.chain(["--client-cert-auth".to_owned(), "--peer-client-cert-auth".to_owned()]).collect()
    }

    /// Runs `doctor` until it reports exactly one certificate for each of the `expected` texts.
    fn await_findings(&self, endpoint: &str, expected: &[&str]) {
        let began = Instant::now();
        loop {
            let (Ok(found) | Err(found)) =
                self.run(&format!("quoratectl --endpoints {endpoint} {AS_ROOT} doctor -w json"));
            let is_complete = found.contains(r#""members":1"#) && expected.iter().all(|text| found.contains(text));
            if is_complete && found.matches(r#""kind":"certificate""#).count() == expected.len() {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "expected {expected:?}: {found}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn each_certificate_is_valid_only_for_its_ca_and_purpose() {
    let shell = Shell::after("umask 0; quoratectl cert create pki m=10.0.0.1,fd00::1,*.db.example --client root");
    for (ca, check, file, is_valid) in [
        ("ca", "sslserver -verify_ip fd00::1", "members/m/server", true),
        ("ca", "sslserver -verify_hostname a.db.example", "members/m/server", true),
        ("ca", "sslserver -verify_ip 10.0.0.2", "members/m/server", false),
        ("ca", "sslclient", "clients/root/client", true),
        ("ca", "sslserver", "clients/root/client", false),
        ("ca", "sslclient", "members/m/peer", false),
        ("peer-ca", "sslclient -verify_ip 10.0.0.1", "members/m/peer", true),
        ("peer-ca", "sslserver", "members/m/peer", true),
        ("peer-ca", "sslclient", "members/m/server", false),
        ("peer-ca", "sslclient", "clients/root/client", false),
    ] {
        let script =
            format!("openssl verify -x509_strict -CAfile pki/members/m/{ca}.crt -purpose {check} pki/{file}.crt");
        assert_eq!(shell.run(&script).is_ok(), is_valid, "{script}");
    }
    assert_eq!(shell.ok("find pki -perm /022; find pki -perm /077 '(' -name '*.key' -o -name ca ')'"), "");
}

#[test]
fn a_command_that_fails_or_is_repeated_changes_no_file() {
    for (damage, command, error) in [
        (":", "create pki m --client root", None),
        (":", "renew pki --ca --within-days 30", None),
        (":", "create pki new m=other", Some("add --replace")),
        (":", "create pki new --client ../x", Some("invalid name")),
        (":", "create pki new --days 0", Some("--days must be")),
        (":", "create m=10.0.0.1 n=10.0.0.2", Some("expects <directory>")),
        (":", "create --client root pki m", None),
        (":", "create pki --client root m=m", None),
        (":", "create pki --client alice bob", Some("could be a user or a member")),
        (":", "create pki m --client=alice, bob@example.com", Some("could be a user or a member")),
        (":", "create pki --client alice bob.smith", Some("could be a user or a member")),
        (":", "create pki --client alice john.q.public", Some("could be a user or a member")),
        (":", "create pki --client alice team1.reader", Some("could be a user or a member")),
        (":", "create pki --client a.example.com b.example.com", Some("could be a user or a member")),
        (":", "create pki n=10.0.0.1 bob", Some("could be a user or a member")),
        (":", "create pki root --replace", Some("could be a user or a member")),
        ("rm pki/ca/ca.key", "create pki m --replace", Some("ca.key is missing")),
        ("rm pki/ca/peer-ca.crt", "create pki m --replace", Some("peer-ca.crt is missing")),
        ("rm -r pki/ca", "create pki new", Some("ca.crt is missing")),
        ("cp pki/ca/peer-ca.key pki/ca/ca.key", "create pki new", Some("is not a CA certificate for the key")),
        ("rm -r pki/ca", "renew pki", Some("has no CA certificate")),
        ("rm pki/ca/peer-ca.key", "renew pki --ca", Some("cannot renew pki/members/m/peer.crt")),
        ("truncate -s 200 pki/members/m/server.crt", "renew pki", Some("server.crt: malformed PEM")),
        ("mkdir pki/members/m/server.crt.part", "renew pki", Some("could not write")),
        (":", "inspect pki", None),
        ("grep -v CERTIFICATE pki/ca/ca.crt | base64 -d >x.cer", "inspect x.cer", Some("is DER")),
        (":", "inspect pki/ca/ca.crt pki/members/m/peer.crt", Some("not signed by any of these CAs")),
        ("cp pki/ca/ca.key pki/members/m/peer.key", "inspect pki", Some("does not match the key")),
        ("chmod 644 pki/ca/ca.key", "inspect pki -w table", Some("all users may read")),
        ("quoratectl cert renew pki --days 5", "inspect pki -w json", Some("expires in")),
    ] {
        let shell = Shell::after(&format!("quoratectl cert create pki m --client root; {damage}"));
        let (before, script) = (shell.files(), format!("quoratectl cert {command}"));
        match error {
            Some(error) => shell.fails(&script, error),
            None => drop(shell.ok(&script)),
        }
        assert!(shell.files() == before, "{damage}; {script}");
    }
}

#[test]
fn renewal_keeps_owners_modes_links_and_the_rest_of_a_file() {
    let shell = Shell::after(
        "quoratectl cert create pki m --days 5
         (echo '# note'; cat pki/members/m/server.crt pki/members/m/server.key) >both.pem
         chmod 640 both.pem; chown 12:34 both.pem || true; ln -s both.pem link.pem",
    );
    let access = || shell.path("both.pem").metadata().map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
    let before = access();
    shell.ok("quoratectl cert renew pki link.pem; test -L link.pem; grep note both.pem; grep PRIVATE both.pem");
    shell.ok("quoratectl cert inspect both.pem pki/ca");
    shell.fails("quoratectl cert inspect pki", "expires in");
    assert_eq!(access(), before);
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn old_and_new_files_work_together_after_extending_a_ca_of_any_key_type() {
    for key in ["rsa:2048", "ed25519", "ec -pkeyopt ec_paramgen_curve:P-384", "ec -pkeyopt ec_paramgen_curve:P-521"] {
        let shell = Shell::after(&format!(
            "mkdir -p pki/ca
             openssl req -x509 -newkey {key} -nodes -keyout pki/ca/ca.key -out pki/ca/ca.crt -days 2 -subj /C=DE/CN=own \
               -addext authorityKeyIdentifier=keyid,issuer:always
             quoratectl cert create pki m | grep 'when its CA expires'
             cp -a pki old; quoratectl cert renew pki --ca --ca-days 20000; quoratectl cert inspect pki"
        ));
        for (ca, leaf) in [("old", "pki"), ("pki", "old"), ("pki", "pki")] {
            shell
                .ok(&format!("openssl verify -check_ss_sig -CAfile {ca}/members/m/ca.crt {leaf}/members/m/server.crt"));
        }
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn a_certificate_that_names_the_serial_number_of_its_ca_stays_valid_or_is_repaired() {
    let shell = Shell::after(&format!(
        "mkdir pki; cd pki
         openssl req -x509 {NEW_KEY} -keyout ca.key -out ca.crt -subj /CN=own
         openssl req -x509 {NEW_KEY} -keyout m.key -out m.crt -subj /CN=m -CA ca.crt -CAkey ca.key \
           -addext basicConstraints=CA:false -addext authorityKeyIdentifier=keyid,issuer:always
         cp m.crt ../old.crt; quoratectl cert renew . --ca; openssl verify -CAfile ca.crt m.crt ../old.crt
         openssl req -x509 -key ca.key -out ca.crt -days 99 -subj /CN=own"
    ));
    shell.fails("quoratectl cert inspect pki", "rejected by OpenSSL and Java");
    shell.ok("quoratectl cert renew pki; quoratectl cert inspect pki; openssl verify -CAfile pki/ca.crt pki/m.crt");
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn new_certificates_obey_the_name_constraints_of_their_ca() {
    let shell = Shell::after(&format!(
        "mkdir -p pki/ca
         openssl req -x509 {NEW_KEY} -keyout pki/ca/ca.key -out pki/ca/ca.crt -subj /CN=own \
           -addext 'nameConstraints=critical,permitted;DNS:corp.test'"
    ));
    let before = shell.files();
    shell.fails("quoratectl cert create pki m=m.corp.test n=localhost", "is not permitted");
    assert!(shell.files() == before);
    assert!(shell.ok("quoratectl cert create pki m=m.corp.test").contains("do not cover localhost."));
    shell.ok("openssl verify -CAfile pki/ca/ca.crt -verify_ip 127.0.0.1 pki/members/m/server.crt");
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn a_missing_root_and_a_ca_that_clients_share_with_peers_are_reported() {
    let shell = Shell::after(&format!(
        "mkdir -p pki/ca; cd pki/ca
         openssl req -x509 {NEW_KEY} -keyout top.key -out top.crt -subj /CN=top
         openssl req -x509 {NEW_KEY} -keyout ca.key -out ca.crt -subj /CN=own -CA top.crt -CAkey top.key
         cp ca.crt peer-ca.crt; cp ca.key peer-ca.key"
    ));
    let output = shell.ok("quoratectl cert create pki m");
    assert!(output.contains("does not contain the root CA") && output.contains("separate CA for peers"), "{output}");
    assert!(!shell.ok("quoratectl cert create other m").contains("Warning"));
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn renewals_within_one_second_succeed_with_a_ca_whose_signatures_repeat() {
    let shell = Shell::after(
        "mkdir -p pki/ca; openssl req -x509 -newkey rsa:2048 -nodes -keyout pki/ca/ca.key -out pki/ca/ca.crt -subj /CN=own
         quoratectl cert create pki m --client root",
    );
    let output = shell.ok("for round in 1 2 3; do quoratectl cert renew pki; done");
    assert_eq!(output.matches("Renewed pki/clients/root/client.crt").count(), 3, "{output}");
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn certs_sh_keeps_its_ca() {
    let shell = Shell::after("certs.sh new a; cp -a new old; certs.sh new b fd00::1; quoratectl cert renew new");
    shell
        .ok("cmp old/ca.key new/ca.key; openssl verify -x509_strict -CAfile old/ca.crt -verify_ip fd00::1 new/tls.crt");
    shell.fails("rm new/ca.key; certs.sh new c", "ca.key");
    shell.ok("cmp old/ca.crt new/ca.crt");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs OpenSSL 3"]
async fn doctor_reports_each_certificate_of_a_running_member_until_it_is_renewed() {
    let shell = Shell::after("quoratectl cert create pki m --client root,app --ca-days 9");
    let flags = [shell.member_flags("m"), vec![PLAIN_PEERS.to_owned()]].concat();
    let server = Server::start_with(shell.0.path(), "unixs", &flags).await;
    let findings = |expected: &[&str]| shell.await_findings(&server.endpoint, expected);
    findings(&["has a certificate", "m/ca.crt", "m/peer.crt", "m/peer-ca.crt", "root/client.crt", "root/ca.crt"]);
    shell.ok("quoratectl cert renew pki --ca");
    findings(&[]);

    shell.ok("quoratectl cert renew pki pki/clients/app --days 3");
    let as_app = AS_ROOT.replace("pki/clients/root", shell.path("pki/clients/app").to_str().unwrap());
    let watch = Going::start(&server.endpoint, &Vec::from_iter(as_app.split(' ').chain(["watch", "key"])));
    findings(&["CN=app"]);
    drop(watch);
    findings(&[]);

    shell.ok(&format!(
        "cd pki/members/m
         openssl req -x509 {NEW_KEY} -keyout top.key -out top.crt -days 99 -subj /CN=top
         openssl req -x509 {NEW_KEY} -keyout mid.key -out mid.crt -days 3 -subj /CN=mid -CA top.crt -CAkey top.key
         openssl req -x509 -key peer.key -out peer.crt -days 99 -subj /CN=m -CA mid.crt -CAkey mid.key \
           -addext basicConstraints=CA:false
         cat mid.crt >>peer.crt"
    ));
    findings(&["presents an intermediate CA"]);
    shell.ok("quoratectl cert renew pki --ca --within-days 30");
    findings(&[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_clients_send_their_intermediate_ca() {
    let shell = Shell::after("mkdir -p pki/ca");
    let ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        (params, KeyPair::generate().unwrap())
    };
    let ((root, root_key), (middle, key)) = (ca("root"), ca("intermediate"));
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let middle_pem = middle.signed_by(&key, &Issuer::new(root, root_key)).unwrap().pem();
    for (file, text) in
        [("pki/ca/ca.crt", middle_pem + &root_pem), ("pki/ca/ca.key", key.serialize_pem()), ("root.crt", root_pem)]
    {
        std::fs::write(shell.path(file), text).unwrap();
    }
    let create = "quoratectl cert create pki m=localhost --client root";
    // Earlier releases wrote only the first certificate.
    shell.ok(&format!("{create}; sed -i '/END CERTIFICATE/q' pki/clients/root/client.crt"));
    assert_eq!(shell.ok(create).matches("Added the intermediate CA").count(), 1);
    shell.ok("quoratectl cert renew pki");
    // Both sides trust only the root.
    let flags = [
        shell.member_flags("m"),
        vec![format!("--trusted-ca-file={}", shell.path("root.crt").display()), PLAIN_PEERS.to_owned()],
    ]
    .concat();
    let server = Server::start_with(shell.0.path(), "unixs", &flags).await;
    shell.ok(&format!("quoratectl --endpoints {} {AS_ROOT} --cacert root.crt put a b", server.endpoint));
}

#[test]
#[ignore = "needs etcd 3.7 and etcdctl 3.7"]
fn etcd_and_etcdctl_accept_the_files() {
    let [etcd, etcdctl] = ["etcd", "etcdctl"].map(|program| programs::etcd_release("3.7", program));
    let shell = Shell::after("quoratectl cert create pki m0 m1 --client root,app");
    let mut cluster = Cluster::new(shell.0.path(), 2).unwrap();
    for number in 0..2 {
        let urls = cluster.arguments(number).into_iter().map(|flag| flag.replace("http://", "https://"));
        let files = shell.member_flags(&cluster[number].member.name);
        cluster[number].process.start(programs::command(&etcd).args(urls).args(files)).unwrap();
    }
    let flags = format!("--endpoints https://{} {AS_ROOT}", cluster.endpoints()[0]);
    let ctl = format!("{} {flags}", etcdctl.display());
    cluster[0].process.block_until_ready(TIMEOUT, |_| shell.run(&format!("{ctl} put a b"))).unwrap();
    shell.ok(&format!("{ctl} user add root --no-password; {ctl} auth enable"));
    shell.ok(&format!("quoratectl cert renew pki --ca --ca-days 5000 --days 3; {ctl} put a c"));
    shell.fails(&format!("{} get a", ctl.replace("clients/root", "clients/app")), "permission denied");
    shell.fails(&format!("quoratectl {flags} doctor -w json"), "has a peer certificate that expires");
}

#[test]
fn a_host_with_a_domain_is_a_member_wherever_it_stands() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = quorate_launcher::programs::command(env!("CARGO_BIN_EXE_quoratectl"));
    command.args("cert create pki e1=10.0.0.1 e2.example.com --client root e3.lan".split(' '));
    assert!(command.current_dir(&folder).output().unwrap().status.success());
    assert!(["e2.example.com", "e3.lan"].iter().all(|name| folder.path().join("pki/members").join(name).exists()));
}

#[test]
fn a_revoked_certificate_stays_revoked_after_a_renewal() {
    let shell = Shell::after("quoratectl cert create pki --client ann,bob");
    let serial = |user: &str| shell.ok(&format!("openssl x509 -in pki/clients/{user}/client.crt -noout -serial"));
    let (serials, before) = (["ann", "bob"].map(serial), shell.files());
    assert_ne!(serials[0], serials[1]);
    shell.ok("printf '[ca]\\ndefault_ca=own\\n[own]\\ndatabase=index\\ndefault_md=sha256\\n' >config; touch index
         ca='openssl ca -config config -cert pki/ca/ca.crt -keyfile pki/ca/ca.key'
         $ca -revoke pki/clients/ann/client.crt; $ca -gencrl -crldays 1 -out pki/ca/revoked.pem");
    let output = shell.ok("quoratectl cert renew pki --days 30");
    assert!(output.contains("pki/clients/ann/client.crt is revoked"), "{output}");
    let is_renewed = |name: &str| shell.files()[name] != before[name];
    assert_eq!(["./pki/clients/ann/client.crt", "./pki/clients/bob/client.crt"].map(is_renewed), [false, true]);

    // A list that only the members have also applies to the renewed certificate.
    shell.ok("rm pki/ca/revoked.pem; quoratectl cert renew pki --days 30");
    assert_eq!(["ann", "bob"].map(serial), serials);
}

#[test]
fn a_replaced_key_is_not_readable_by_all_users() {
    let shell = Shell::after("umask 0; quoratectl cert create pki --client ann; chmod 666 pki/clients/ann/client.key");
    shell.ok("umask 0; quoratectl cert create pki --client ann --replace");
    assert_eq!(shell.path("pki/clients/ann/client.key").metadata().unwrap().mode() & 0o777, 0o600);
}
