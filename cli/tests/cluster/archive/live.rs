//! Tests encryption, and the commands that the leader carries out.

use std::fs;
use std::time::Duration;

use age::secrecy::ExposeSecret as _;

use super::{Server, run};

/// Runs `line`, checks its exit code and a part of its output, and returns the output.
fn expect(server: &Server, line: &str, code: i32, text: &str) -> String {
    let (found, out, error) = run(&server.endpoint, &Vec::from_iter(line.split(' ')));
    let output = out + &error;
    assert!(found == Some(code) && output.contains(text), "{line}: {output}");
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_completes_the_rotation_of_a_key() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display();
    let mut both = String::new();
    for (revision, name) in [(2, "old"), (3, "new")] {
        let key = age::pq::Identity::generate();
        fs::write(folder.path().join(name), key.to_string().expose_secret()).unwrap();
        both += &format!("{}\n", key.to_string().expose_secret());
        fs::write(folder.path().join("both"), &both).unwrap();
        let flags = [format!("--archive={path}/archive"), format!("--archive-recipients={}", key.to_public())];
        let mut server = Server::start_with(folder.path(), "unix", &flags).await;
        expect(&server, "put key value", 0, "OK");
        expect(&server, "archive base", 0, &format!("Stored a base of revision {revision} "));
        server.stop().await;

        let (export, verify) =
            (format!("archive export {path}/archive {path}/{name}.db"), format!("archive verify {path}/archive"));
        for line in [&export, &verify] {
            assert!(!expect(&server, line, 1, "encrypted: pass its private key").contains("damaged"));
            if name == "new" {
                let line = format!("{line} --archive-identity-file={path}/old");
                assert!(!expect(&server, &line, 1, "not in --archive-identity-file").contains("damaged"));
            }
        }
        expect(
            &server,
            &format!("{export} --archive-identity-file={path}/{name}"),
            0,
            &format!("revision {revision} "),
        );
        if name == "new" {
            let output = expect(&server, &format!("{verify} --archive-identity-file={path}/new"), 1, "still restore:");
            assert!(output.contains(" to 3 "), "{output}");
        }
        expect(&server, &format!("{verify} --archive-identity-file={path}/both"), 0, "is intact");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_need_the_root_role_and_are_audited() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display();
    let flags =
        [format!("--archive={path}/archive"), "--archive-retention=1s".into(), format!("--audit-log={path}/audit")];
    let mut server = Server::start_with(folder.path(), "unix", &flags).await;
    for line in ["archive base", "put key value", "archive base"].repeat(3) {
        expect(&server, line, 0, "");
    }
    for line in ["user add root:secret", "user add alice:secret", "auth enable"] {
        expect(&server, line, 0, "");
    }
    expect(&server, "archive base --user=alice:secret", 1, "permission denied");
    tokio::time::sleep(Duration::from_secs(2)).await;
    expect(&server, "archive expire --dry-run --user=root:secret", 0, "Would delete ");
    expect(&server, "archive expire --user=root:secret", 0, "Deleted ");
    expect(&server, &format!("archive export {path}/archive {path}/old.db --revision=1"), 1, "cannot restore");
    server.stop().await;
    let audit = fs::read_to_string(folder.path().join("audit")).unwrap();
    for record in [r#""ArchiveBase","result":"denied""#, r#""ArchiveExpire","result":"ok""#] {
        assert!(audit.contains(record), "{audit}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_refused_without_an_archive() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    expect(&server, "archive base", 1, "runs without --archive");
    expect(&server, "archive expire /mnt/archive", 128, "takes no URL");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_command_ends_the_encryption() {
    let folder = tempfile::tempdir().unwrap();
    let (path, keys) = (folder.path().display(), [(); 2].map(|()| age::pq::Identity::generate()));
    fs::write(folder.path().join("key"), keys[0].to_string().expose_secret()).unwrap();
    let [first, second] = keys.map(|key| format!("--archive-recipients={}", key.to_public()));
    let (flags, export) =
        ([format!("--archive={path}/archive"), first, second], format!("archive export {path}/archive {path}/out.db"));
    let mut server = Server::start_with(folder.path(), "unix", &flags).await;
    expect(&server, "archive base", 0, "Stored");
    expect(&server, "archive end-encryption", 1, "first restart default without --archive-recipients");
    server.stop().await;

    let mut server = Server::start_with(folder.path(), "unix", &flags[..1]).await;
    expect(&server, "put key value", 0, "OK");
    expect(&server, "archive base", 0, "revision 2 ");
    expect(&server, &export, 1, "encrypted: pass its private key");
    assert!(expect(&server, "doctor -w json", 1, "the archive stays encrypted").contains("Its retention is 7d."));
    expect(&server, "archive end-encryption", 0, "not encrypted");
    expect(&server, "archive base", 0, "Stored");
    server.stop().await;
    expect(&server, &export, 0, "revision 2 ");
    expect(&server, &format!("archive verify {path}/archive --archive-identity-file={path}/key"), 0, "not encrypted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leftover_force_flag_continues_the_timeline_unless_the_data_is_a_copy() {
    let (folder, mut timelines) = (tempfile::tempdir().unwrap(), Vec::new());
    for (is_forced, script) in [(false, ":"), (true, ":"), (true, ":"), (true, "mv data old && cp -a old data")] {
        assert!(std::process::Command::new("sh").args(["-c", script]).current_dir(&folder).status().unwrap().success());
        let archive = format!("--archive={}/archive", folder.path().display());
        let mut server =
            Server::start_with(folder.path(), "unix", &[archive, format!("--force-new-cluster={is_forced}")]).await;
        timelines.push(expect(&server, "archive base", 0, "in timeline "));
        server.stop().await;
    }
    assert!(
        timelines[0] != timelines[1] && timelines[1] == timelines[2] && timelines[2] != timelines[3],
        "{timelines:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_plaintext_is_uploaded_beside_an_encrypted_timeline_and_vanished_objects_are_reported() {
    let [former, restored] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let archive = former.path().join("archive");
    let key = age::pq::Identity::generate().to_public();
    let flags = [format!("--archive={}", archive.display()), format!("--archive-recipients={key}")];
    let mut server = Server::start_with(former.path(), "unix", &flags).await;
    expect(&server, "archive base", 0, "Stored");
    server.stop().await;

    let mut server = Server::start_with(restored.path(), "unix", &flags[..1]).await;
    expect(&server, "put key value", 0, "OK");
    expect(&server, "archive base", 1, "restart the members with --archive-recipients");
    expect(&server, "doctor -w json", 1, "archives nothing, because it would upload plaintext");
    server.stop().await;
    assert_eq!(fs::read_dir(archive.join("heads")).unwrap().count(), 1);

    let mut server = Server::start_with(restored.path(), "unix", &flags).await;
    expect(&server, "archive base", 0, "Stored");
    server.stop().await;

    fs::remove_dir_all(archive).unwrap();
    server.resume().await;
    expect(&server, "archive base", 0, "Stored");
    assert!(!expect(&server, "doctor -w json", 1, "found a gap").contains("plaintext"));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_admits_that_it_cannot_read_the_metrics() {
    let folder = tempfile::tempdir().unwrap();
    let flag = format!("--listen-client-http-urls=unix://{}/http.sock", folder.path().display());
    let server = Server::start_with(folder.path(), "unix", &[flag]).await;
    assert!(expect(&server, "doctor", 0, "any archive were not checked").contains("some checks were skipped"));
}
