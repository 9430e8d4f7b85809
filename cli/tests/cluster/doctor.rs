//! Tests the `doctor` command and the HTTP pages that it reads.

use std::path::Path;
use std::time::{Duration, Instant};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use super::command::{OnTerminal, quoratectl, run};
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_backup_is_named_and_a_good_one_is_not() {
    let (data, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path()).await;
    let path = folder.path().to_str().unwrap();
    let doctor = || run(&server.endpoint, &["doctor", "-w", "json", "--backups", path]);
    let (code, found, error) = doctor();
    assert_eq!(code, Some(1), "{found}{error}");
    assert!(found.starts_with(r#"{"healthy":false,"members":1,"#) && found.contains(r#""kind":"backup""#), "{found}");
    let file = folder.path().join("x.db");
    assert_eq!(run(&server.endpoint, &["snapshot", "save", file.to_str().unwrap()]).0, Some(0));
    let (_, found, error) = doctor();
    assert!(!found.contains(r#""kind":"backup""#), "{found}{error}");
    // Its last byte belongs to the checksum.
    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert!(doctor().1.contains("the latest backup, x.db, is invalid: the checksum does not match"));
    let table = run(&server.endpoint, &["doctor", "--backups", path]).1;
    assert!(table.lines().all(|line| line.chars().count() < 160), "{table}");
    let mut plain = quoratectl(&server.endpoint, &["doctor", "--backups", path]);
    plain.env("NO_COLOR", "1").env("TERM", "dumb");
    let (_, seen) = OnTerminal::start(plain).finish();
    assert!(seen.lines().all(|line| line.chars().count() <= 80) && !seen.contains('│'), "{seen}");
    assert!(seen.contains("backups: the latest backup") && seen.contains("\n  Advice: run snapshot save"), "{seen}");
    let (code, _, error) = run(&server.endpoint, &["doctor", "--max-backup-age", "soon"]);
    assert_eq!((code, error.contains("--max-backup-age")), (Some(1), true), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backups_of_another_cluster_do_not_count() {
    let (data, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path()).await;
    let path = folder.path().to_str().unwrap();
    let doctor = || run(&server.endpoint, &["doctor", "-w", "json", "--backups", path]).1;
    let foreign = folder.path().join("backup-20270108T120000Z-00000000000000ab.db");
    assert_eq!(run(&server.endpoint, &["snapshot", "save", foreign.to_str().unwrap()]).0, Some(0));
    assert!(doctor().contains("no backup of this cluster found in"), "{}", doctor());
    assert_eq!(run(&server.endpoint, &["snapshot", "save", path, "--once"]).0, Some(0));
    std::fs::write(&foreign, "newer, and damaged").unwrap();
    assert!(!doctor().contains(r#""kind":"backup""#), "{}", doctor());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_restorable_point_of_the_archive_is_reported() {
    let (data, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = Server::start_with(data.path(), "unix", &[format!("--archive={}", archive.path().display())]).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let (_, found, error) = run(&server.endpoint, &["doctor", "-w", "json"]);
        let is_restorable = found.contains("default writes the archive. Its newest restorable point is revision 1,");
        assert_eq!(found.contains(r#""kind":"archive""#), !is_restorable, "{found}{error}");
        if is_restorable {
            break;
        }
        assert!(Instant::now() < deadline, "{found}{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// A certificate for `host`, signed by the authority of `issuer`, in files of `folder`.
fn certify(folder: &Path, host: &str, issuer: &Issuer<'_, KeyPair>, change: impl FnOnce(&mut CertificateParams)) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    change(&mut params);
    std::fs::write(folder.join("cert.pem"), params.signed_by(&key, issuer).unwrap().pem()).unwrap();
    std::fs::write(folder.join("cert.key"), key.serialize_pem()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_reason_why_an_endpoint_cannot_be_used_is_told_apart() {
    let folders: Vec<TempDir> = (0..5).map(|_| tempfile::tempdir().unwrap()).collect();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = folders[0].path().join("ca.pem");
    std::fs::write(&authority, params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    certify(folders[1].path(), "localhost", &issuer, |_| {});
    certify(folders[2].path(), "elsewhere.example", &issuer, |_| {});
    certify(folders[3].path(), "localhost", &issuer, |params| {
        params.not_before = rcgen::date_time_ymd(2200, 1, 1);
        params.not_after = rcgen::date_time_ymd(2201, 1, 1);
    });
    let ca = format!("--cacert={}", authority.display());
    let mut servers = Vec::new();
    for folder in &folders[1..4] {
        let file = |name: &str| folder.path().join(name).display().to_string();
        let mut flags = vec![format!("--cert-file={}", file("cert.pem")), format!("--key-file={}", file("cert.key"))];
        if servers.is_empty() {
            flags.extend(["--client-cert-auth".to_owned(), format!("--trusted-ca-file={}", authority.display())]);
        }
        servers.push(Server::start_with(folder.path(), "unixs", &flags).await);
    }
    let plain = Server::start(folders[4].path()).await;
    for words in [&["user", "add", "root:right"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]] {
        assert_eq!(run(&plain.endpoint, words).0, Some(0));
    }
    let dead = folders[0].path().join("dead.sock");
    drop(std::os::unix::net::UnixListener::bind(&dead).unwrap());
    let dead = format!("unix://{}", dead.display());
    let (without_tls, with_tls) =
        (servers[1].endpoint.replace("unixs:", "unix:"), plain.endpoint.replace("unix:", "unixs:"));
    for (endpoint, flag, kind, text) in [
        (&servers[0].endpoint, ca.as_str(), "access", "--cert"),
        (&servers[1].endpoint, &ca, "certificate", "for elsewhere.example, not localhost"),
        (&servers[2].endpoint, &ca, "certificate", "not valid before 2200-01-01"),
        (&servers[0].endpoint, "--hex", "certificate", "--cacert"),
        (&without_tls, "--hex", "tls", "requires TLS"),
        (&with_tls, &ca, "tls", "does not use TLS"),
        (&plain.endpoint, "--hex", "access", "--user NAME"),
        (&plain.endpoint, "--user=root:wrong", "access", "rejects the user name or password"),
        // It would take as long as it may if that were not known at once.
        (&dead, "--command-timeout=100h", "unreachable", "refuses connections"),
    ] {
        let (code, found, error) = run(endpoint, &["doctor", "-w", "json", flag]);
        let expected = format!("\"kind\":\"{kind}\"");
        assert!(
            code == Some(1) && found.contains(&expected) && found.contains(text),
            "{endpoint} {flag}: {found}{error}"
        );
    }
    // With the right password nothing is found, except that a busy machine is slow.
    let (code, found, error) = run(&plain.endpoint, &["doctor", "-w", "json", "--user=root:right"]);
    let findings = found.matches(r#""kind":""#).count();
    assert_eq!(findings, found.matches(r#""kind":"slow-"#).count(), "{found}{error}");
    assert_eq!(code, Some(i32::from(findings > 0)), "{found}{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_of_several_clusters_are_all_examined() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (one, other) = (Server::start(folders[0].path()).await, Server::start(folders[1].path()).await);
    let endpoints = format!("{},{}", one.endpoint, other.endpoint);
    let (code, found, error) = run(&endpoints, &["doctor", "-w", "json"]);
    let is_told = found.starts_with(r#"{"healthy":false,"members":2,"#) && found.contains(r#""kind":"clusters""#);
    assert_eq!((code, is_told), (Some(1), true), "{found}{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_are_shown_as_they_are() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let (code, metrics, error) = run(&server.endpoint, &["endpoint", "metrics"]);
    assert_eq!(code, Some(0), "{error}");
    assert!(metrics.starts_with('#') && metrics.contains("\netcd_server_has_leader 1\n"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_come_in_pieces_are_shown_as_others() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let value = "x".repeat(1 << 16);
    for number in 0..20 {
        assert_eq!(run(&server.endpoint, &["put", &format!("k{number}"), &value]).0, Some(0));
    }
    for format in ["simple", "json"] {
        let of = |more: &[&str]| run(&server.endpoint, &[&["get", "k", "--prefix", "-w", format], more].concat());
        assert_eq!(of(&["--stream"]), of(&[]));
    }
}
