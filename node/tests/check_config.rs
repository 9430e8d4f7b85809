//! Tests that `quorate --check-config` finds the errors of a start, and leaves no trace.

use std::fs;

use crate::authority::Authority;
use crate::process::{run, started_alone};

#[test]
fn the_flags_of_a_running_member_pass() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = started_alone(&folder, &[]);
    let (code, output, error) = run(&[node.flags(), vec!["--check-config".to_owned()]].concat(), &[]);
    assert!(code == 0 && output.contains("member m1 is valid"), "{output}{error}");
    assert!(output.contains("holds a member") && !node.has_ended(), "{output}");
    let (code, _, error) = run(&node.flags(), &[("ETCD_CHECK_CONFIG", "true")]);
    assert!(code != 0 && error.contains("unset ETCD_CHECK_CONFIG"), "{error}");
}

#[test]
fn advertised_hosts_are_matched_as_a_client_matches_them() {
    let folder = tempfile::tempdir().unwrap();
    let files = Authority::new(folder.path(), "ca").sign("member", |params| {
        let names = ["*.example.test", "127.0.0.1"].map(str::to_owned);
        params.subject_alt_names = rcgen::CertificateParams::new(names).unwrap().subject_alt_names;
    });
    let [cert, key] = [files.cert, files.key].map(|path| path.unwrap().display().to_string());
    for (host, is_covered) in [
        ("a.example.test", true),
        ("a.example.test.", true),
        ("[::ffff:127.0.0.1]", true),
        ("a.b.example.test", false),
        ("127.0.0.2", false),
    ] {
        let line = format!(
            "--check-config --data-dir={}/data --cert-file={cert} --key-file={key} \
             --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://{host}:2379",
            folder.path().display()
        );
        let (code, _, error) = run(&Vec::from_iter(line.split(' ')), &[]);
        assert_eq!((code, !error.contains("does not cover")), (0, is_covered), "{host}: {error}");
    }
}

#[test]
fn each_file_is_checked_and_none_is_created() {
    let (inputs, outputs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let authority = Authority::new(inputs.path(), "ca");
    let [one, other] = ["one", "other"].map(|name| authority.sign(name, |_| {}));
    let [cert, key, other_key] = [one.cert, one.key, other.key].map(|path| path.unwrap().display().to_string());
    let foreign = Authority::new(inputs.path(), "foreign").folder.join("ca.pem").display().to_string();
    let peers = format!("--listen-peer-urls=https://127.0.0.1:2380 --peer-cert-file={cert} --peer-key-file={key}");
    let (input, output) = (inputs.path().display(), outputs.path().display());
    fs::write(inputs.path().join("m.yaml"), format!("data-dir: {output}/data\naudit-log: {input}")).unwrap();
    fs::write(inputs.path().join("check.yaml"), "check-config: true").unwrap();
    fs::create_dir_all(inputs.path().join("newer/member")).unwrap();
    fs::write(inputs.path().join("newer/member/format"), "quorate data directory, format 99").unwrap();
    let writes =
        format!("--wal-dir={output}/wal --audit-log={output}/a/log --log-outputs={output}/log --archive={output}/b");
    for (flags, expected) in [
        (format!("{writes} --auto-tls --peer-auto-tls --listen-peer-urls=https://127.0.0.1:2380"), ""),
        (format!("--cert-file={cert} --key-file={key} --enable-distributed-tracing"), ""),
        (format!("--cert-file={cert} --key-file={other_key}"), "cannot load the TLS certificates"),
        (format!("--peer-cert-file={cert} --peer-key-file={input}/missing"), "cannot load the TLS certificates"),
        (format!("{peers} --peer-trusted-ca-file={input}/ca/ca.pem"), ""),
        (format!("{peers} --peer-trusted-ca-file={foreign}"), "is not from a valid CA"),
        (format!("--config-file={input}/check.yaml"), "remove the key check-config"),
        (format!("--auth-token=jwt,sign-method=RS256,priv-key={cert}"), "cannot load the keys of --auth-token"),
        (format!("--archive=s3://a/b --archive-credentials-file={input}/missing"), "cannot use the archive"),
        (format!("--discovery-endpoints=a:1 --discovery-token=t --discovery-cacert={input}/missing"), "missing"),
        (format!("--config-file={input}/m.yaml"), "cannot open the audit log"),
        (format!("--log-outputs={output}/missing/log"), "cannot open the log output"),
        (format!("--wal-dir={cert}"), "cannot use the data directory"),
        (format!("--data-dir={input}/newer"), "has format 99"),
        ("--listen-metrics-urls=http://127.0.0.1:2379".to_owned(), "have the same address"),
        ("--election-timeout=1".to_owned(), "--election-timeout[1ms]"),
        ("--name".to_owned(), "flag needs an argument"),
    ] {
        let line = format!("--data-dir={output}/data {flags} --check-config");
        let (code, _, error) = run(&Vec::from_iter(line.split(' ')), &[]);
        assert!((code == 0) == expected.is_empty() && error.contains(expected), "{flags}: {code} {error}");
        assert_eq!(fs::read_dir(&outputs).unwrap().count(), 0, "{flags}");
    }
}
