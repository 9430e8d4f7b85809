//! Input that is malformed or too long is refused, and nothing is written.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixListener;

use super::command::{quoratectl, run};
use super::server::Server;

/// Runs quoratectl with `input` on stdin. Returns its exit code and its stderr.
fn run_with(endpoint: &str, words: &[&str], input: File) -> (Option<i32>, String) {
    let output = quoratectl(endpoint, words).stdin(input).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn file(content: impl AsRef<[u8]>) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(content.as_ref()).unwrap();
    file.rewind().unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_transaction_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let txn = |script: &str| run_with(&server.endpoint, &["txn"], file(script));
    assert_eq!(txn("\u{feff}\r\nput a 1\r\n\r\n\r\n\r\n").0, Some(0));
    for (script, reason) in [
        ("\ndel \"CORP\\jdoe/\" --prefix\n\n\n", "must start an escape"),
        ("\nput a 2\n\n", "Error: EOF\nThe script ended early"),
        ("\nput a hello world\n\n\n", "too many arguments"),
        ("\nput a 2\nset a 3\n\n\n", "The mistake is in line 3."),
        ("\nput a 2\n\n\nput a 3\n\n", "text after the end of the transaction"),
        (&format!("\n{}\n\n", "del a\n".repeat(100_001)), "limit of 100000 lines"),
    ] {
        let (code, error) = txn(script);
        assert_eq!((code, error.contains(reason)), (Some(3), true), "{error}");
    }
    assert_eq!(run(&server.endpoint, &["get", "", "--prefix"]).1, "a\n1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn arguments_keep_their_bytes_or_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let with_latin1 =
        |words: &[&str]| quoratectl(&server.endpoint, words).arg(OsStr::from_bytes(b"\xe9")).output().unwrap();
    assert_eq!(with_latin1(&["role", "add"]).status.code(), Some(128));
    run(&server.endpoint, &["role", "add", "r"]);
    assert!(with_latin1(&["role", "grant-permission", "r", "read"]).status.success());
    assert!(run(&server.endpoint, &["role", "get", "r", "-w", "fields"]).1.contains(r#""Key" : "\xe9""#));
    let (code, _, error) = run(&server.endpoint, &["get", "a", "--auth-jwt-token=a\nb"]);
    assert_eq!((code, error.contains("the token contains control characters")), (Some(2), true), "{error}");
    let (code, error) = run_with(&server.endpoint, &["user", "add", "ann", "--interactive=false"], file("two words\n"));
    assert_eq!((code, error.contains("white space")), (Some(128), true), "{error}");
    for words in [&["user", "add", "ann:"][..], &["user", "passwd", "ann", "--interactive=false"]] {
        let (code, error) = run_with(&server.endpoint, words, file(""));
        assert_eq!((code, error.contains("the password is empty")), (Some(128), true), "{error}");
    }
}

#[test]
fn endless_input_is_refused() {
    for (words, expected) in [
        (&["txn"][..], 3),
        (&["watch", "-i"], 3),
        (&["put", "a"], 1),
        (&["user", "add", "ann"], 128),
        (&["get", "a", "--cacert=/dev/zero"], 128),
    ] {
        let (code, error) = run_with("unix://none", words, File::open("/dev/zero").unwrap());
        assert_eq!((code, error.contains("longer than the limit")), (Some(expected), true), "{words:?}: {error}");
    }
    let output = quoratectl("unixs://none", &["get", "a"]).env("SSL_CERT_FILE", "/dev/zero").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("longer than the limit"), "{output:?}");
}

#[test]
fn other_blocks_in_the_system_bundle_are_skipped() {
    let directory = tempfile::tempdir().unwrap();
    let bundle = directory.path().join("bundle.pem");
    let plain = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem();
    std::fs::write(&bundle, plain.replace("CERTIFICATE", "TRUSTED CERTIFICATE") + &plain).unwrap();
    let endpoint = format!("unixs://{}", directory.path().join("absent.sock").display());
    let words = ["get", "a", "--dial-timeout=200ms", "--command-timeout=200ms"];
    let output = quoratectl(&endpoint, &words).env("SSL_CERT_FILE", &bundle).output().unwrap();
    // The command gets as far as connecting.
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("absent.sock") && !error.contains("bundle.pem"), "{error}");
}

#[test]
fn an_endless_page_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("endless.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.read_exact(&mut [0; 4]).unwrap();
        std::io::copy(&mut b"HTTP/1.1 200 OK\r\n\r\n".chain(std::io::repeat(b'x')), &mut stream)
    });
    let words = ["endpoint", "metrics", "--command-timeout=60s"];
    let (code, _, error) = run(&format!("unix://{}", socket.display()), &words);
    assert_eq!((code, error.contains("longer than the limit")), (Some(1), true), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrelated_json_file_is_refused_before_it_is_in_memory() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "k", "v"]);
    let file = folder.path().join("other.json");
    // The end is missing, so a reader that gets there reports another error.
    std::fs::write(&file, format!("{{\"items\":[{}", "{\"a\":1},".repeat(100_000))).unwrap();
    let file = file.to_str().unwrap();
    for (words, expected) in [
        (&["import", file, "--format=jsonl"][..], "more than 100000 values"),
        (&["undo", "k", "--revisions=2", "--plan", file], "it is not a plan"),
    ] {
        let (code, _, error) = run(&server.endpoint, words);
        assert!(code != Some(0) && error.contains(expected), "{error}");
    }
}
