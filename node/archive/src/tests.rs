//! Tests directories on the real file system, and the S3 client against scripted replies on loopback.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, RwLock};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_member::archive::{Action, Reply, Source as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::directory::PARTIAL;
use crate::location::Place;
use crate::threads::{THREADS_MAX, Threads};
use crate::{Access, Bucket, Check, Download, Location, frame};

const TIMEOUT: Duration = Duration::from_secs(30);

fn location(path: &Path) -> Location {
    path.to_str().unwrap().parse().unwrap()
}

fn failure(reply: Reply) -> String {
    let Reply::Failed(failure) = reply else { panic!("{reply:?}") };
    failure.reason
}

#[test]
fn urls_are_parsed_or_refused_without_quoting_them() {
    let place = |text: &str| text.parse::<Location>().unwrap().place;
    assert_eq!(place("file:///a%20b"), place("/a b"));
    assert_eq!(place("S3://b/p/ "), place("s3://b/p?style=path&checksum=md5"));
    assert_eq!(place("s3://b?sse-kms-key-id=k"), place("s3://b?sse=aws:kms&sse-kms-key-id=k"));
    assert_eq!(place("./a:b"), Place::Directory("./a:b".into()));
    for (text, reason) in [
        ("", "expected a path"),
        ("s3:/hidden", "expected a path"),
        ("gs://hidden", "expected a path"),
        ("~/hidden", "full path"),
        ("file://hidden/a", "three slashes"),
        ("https://hidden/b", "?endpoint="),
        ("s3://", "bucket's name"),
        ("s3://hidden:9000/b", "bucket's name"),
        ("s3://b/a//hidden", "prefix"),
        ("s3://b/p&endpoint=hidden", "first parameter"),
        ("s3://b?endpoint=hidden:9000", "the endpoint must"),
        ("s3://b?endpoint=http://h?region=hidden", "the endpoint must"),
        ("s3://b?region=a%0Ahidden", "the region must"),
        ("s3://b?regoin=hidden", "only parameters"),
        ("s3://b?region=a&region=hidden", "appear once"),
        ("s3://b?style=hidden", "path or virtual"),
        ("s3://b?checksum=hidden", "md5"),
        ("s3://b?sse=hidden", "AES256"),
        ("s3://b?sse=AES256&sse-kms-key-id=hidden", "needs sse=aws:kms"),
        ("s3://b?sse-kms-key-id=a%0Ahidden", "ARN"),
        ("s3://id:1/hidden@b", "credentials"),
        ("s3://b?SecretAccessKey=hidden", "credentials"),
        ("s3://b?endpoint=http://id:hidden%40h", "credentials"),
    ] {
        let error = text.parse::<Location>().unwrap_err().to_string();
        assert!(error.contains(reason) && !error.contains("hidden"), "{text}: {error}");
    }
}

#[test]
fn variables_apply_only_where_the_url_has_no_parameter() {
    for (parameters, variables, expected) in [
        ("", "", "https://s3.us-east-1.amazonaws.com/ us-east-1"),
        ("style=virtual", "AWS_DEFAULT_REGION=d AWS_REGION=r", "https://b.s3.r.amazonaws.com/ r"),
        ("", "AWS_DEFAULT_REGION=d AWS_ENDPOINT_URL=http://all", "http://all/ d"),
        ("region=r", "AWS_ENDPOINT_URL=http://all AWS_ENDPOINT_URL_S3=http://s3", "http://s3/ r"),
        ("region=r&endpoint=http://b.h:1&style=virtual", "AWS_REGION=! AWS_ENDPOINT_URL=!", "http://b.h:1/ r"),
        ("", "AWS_ENDPOINT_URL=host:9000", "AWS_ENDPOINT_URL must look like"),
        ("", "AWS_REGION=a/b", "AWS_REGION: "),
        ("endpoint=http://127.0.0.1&style=virtual", "", "style=virtual needs"),
    ] {
        let Place::S3(address) = format!("s3://b?{parameters}").parse::<Location>().unwrap().place else { panic!() };
        let variable = |name: &str| {
            variables.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
        };
        let found = address.server(&variable).map_or_else(|error| error, |(url, region)| format!("{url} {region}"));
        assert!(found.starts_with(expected), "{found}");
    }
}

#[tokio::test]
async fn a_check_reports_a_bad_directory_and_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("file"), "").unwrap();
    for (path, count, failed) in [("", 7, ""), ("new/archive", 7, ""), ("file", 1, "write")] {
        let mut check = Check::open(&location(&folder.path().join(path)), &Access::default()).unwrap();
        check.run().await;
        let steps = check.finish().await;
        let found = String::from_iter(steps.iter().filter(|step| step.problem.is_some()).map(|step| step.name));
        assert_eq!((steps.len(), found.as_str()), (count, failed), "{steps:?}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_damaged_frame_never_yields_other_bytes() {
    let object = b"a value, and a value, and a value".repeat(9);
    let stored = frame::compress(&object).unwrap();
    assert_eq!(frame::decompress(&stored).unwrap(), object);
    for bit in 0..8 * stored.len() {
        let mut flipped = stored.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(frame::decompress(&flipped).is_none_or(|found| found == object));
        assert_eq!(frame::decompress(&stored[..bit / 8]), None);
    }
    // This valid frame has 2 GiB of zeros, in blocks of 128 KiB.
    let header = [0x28, 0xb5, 0x2f, 0xfd, 0x80, 0x38, 0, 0, 0, 0x80];
    assert!(frame::decompress(&[&header[..], &[2, 0, 0x10, 0].repeat(16_383), &[3, 0, 0x10, 0]].concat()).is_none());
}

#[tokio::test]
async fn a_directory_is_private_and_is_created_only_once() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("new/archive");
    let bucket = Bucket::open(&location(&root), &Access::default()).unwrap();
    let put = |text: &'static str| bucket.run(Action::Put("t/log/a".into(), text.into()));
    let (get, list) = (|| bucket.run(Action::Get("t/log/a".into())), || bucket.run(Action::List(String::new())));
    assert!(matches!(list().await, Reply::Names(names) if names.is_empty()));
    assert!(matches!(put("old").await, Reply::Done));
    let modes = ["..", "", "t/log", "t/log/a"].map(|name| fs::metadata(root.join(name)).unwrap().mode() & 0o777);
    assert_eq!(modes, [0o700, 0o700, 0o700, 0o600]);
    assert_eq!(bucket.uploaded_bytes(), fs::metadata(root.join("t/log/a")).unwrap().len());

    let [abandoned, recent] = ["abandoned", "recent"].map(|name| root.join(PARTIAL).join(name));
    File::create(&abandoned).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    File::create(&recent).unwrap();
    put("new").await;
    assert!(recent.exists() && !abandoned.exists());
    assert!(matches!(get().await, Reply::Object(Some(object)) if object == "new"));
    assert!(matches!(list().await, Reply::Names(names) if names == ["t/log/a"]));

    fs::write(root.join("t/log/a"), "damaged").unwrap();
    assert!(matches!(get().await, Reply::Object(Some(object)) if object.is_empty()));
    for _ in 0..2 {
        assert!(matches!(bucket.run(Action::Delete("t/log/a".into())).await, Reply::Done));
        assert!(matches!(get().await, Reply::Object(None)));
    }
    fs::remove_dir_all(&root).unwrap();
    for reply in [put("lost").await, get().await, list().await] {
        assert!(failure(reply).contains("No such file or directory"));
    }
}

#[tokio::test]
async fn canceled_jobs_do_not_pile_up_behind_hung_ones() {
    let (threads, mount) = (Threads::new(), Arc::new(RwLock::new(())));
    {
        let _hanging = mount.write().unwrap();
        for mount in vec![Arc::clone(&mount); 5 * THREADS_MAX] {
            assert!(threads.run(move || Ok(mount.read().is_ok())).now_or_never().is_none());
        }
        assert_eq!(Arc::strong_count(&mount), 1 + THREADS_MAX);
    }
    assert_eq!(tokio::time::timeout(TIMEOUT, threads.run(|| Ok(1))).await.unwrap(), Ok(1));
}

#[test]
fn a_download_returns_objects_in_any_order() {
    let folder = tempfile::tempdir().unwrap();
    let open = |path: &Path| Download::open(&location(path), &Access::default()).unwrap();
    assert!(open(&folder.path().join("typo")).list("").unwrap_err().contains("No such file or directory"));
    let names = Vec::from_iter((0..20).map(|number| number.to_string()));
    for name in &names {
        fs::write(folder.path().join(name), frame::compress(name.as_bytes()).unwrap()).unwrap();
    }
    let mut download = open(folder.path());
    download.expect(names.clone());
    for name in names.iter().step_by(3).chain(&names) {
        assert_eq!(download.get(name), Ok(Some(Bytes::from(name.clone()))));
    }
    assert_eq!(download.get("missing"), Ok(None));
}

/// Accepts a connection, and returns it with the head of its first request.
async fn receive(listener: &TcpListener) -> (BufReader<TcpStream>, String) {
    #[expect(clippy::disallowed_methods, reason = "the test's server needs no retries")]
    let (stream, _) = tokio::time::timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
    (stream, head)
}

#[tokio::test]
async fn s3_requests_use_the_current_keys_and_are_made_once() {
    #[expect(clippy::disallowed_methods, reason = "the address needs no lookup")]
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let rotate = |id: &str| fs::write(&file, format!("aws_access_key_id={id}\naws_secret_access_key=s")).unwrap();
    rotate("first");
    let url = format!("s3://bucket/a%20b?endpoint=http://{}", listener.local_addr().unwrap());
    let access = Access { credentials_file: Some(file.path().into()), ..Access::default() };
    let bucket = Bucket::open(&url.parse().unwrap(), &access).unwrap();
    let get = async |status: u16, code: &str| {
        rotate(code);
        let server = async {
            let (mut stream, head) = receive(&listener).await;
            assert!(
                head.starts_with("GET /bucket/a%20b/c ") && head.contains(&format!("Credential={code}/")),
                "{head}"
            );
            let reply =
                format!("HTTP/1.0 {status} \r\n\r\n<Error><Code>{code}</Code><Token-0>hidden</Token-0></Error>");
            stream.write_all(reply.as_bytes()).await.unwrap();
        };
        tokio::join!(bucket.attempt(Action::Get("c".into())), server).0
    };
    assert!(matches!(get(404, "NoSuchKey").await, Ok(Reply::Object(None))));
    assert_eq!(
        get(404, "NoSuchBucket").await.unwrap_err().text,
        "cannot read s3://bucket/a b/c: 404 Not Found: NoSuchBucket"
    );
    for (status, code) in [(503, "SlowDown"), (400, "RequestTimeout"), (403, "InvalidObjectState")] {
        let fault = get(status, code).await.unwrap_err();
        assert_eq!(fault.is_permanent, status == 403, "{code}");
        assert!(matches!(fault.into(), Reply::Failed(failure) if failure.is_cold == (status == 403)), "{code}");
    }

    // Canceling a request closes its connection.
    let (mut stream, head) = tokio::select! {
        reply = bucket.run(Action::Put("c".into(), "value".into())) => panic!("{reply:?}"),
        received = receive(&listener) => received,
    };
    assert!(head.contains("\r\ncontent-md5: ") && head.contains("content-md5;"), "the checksum is not signed: {head}");
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_file_that_hangs_does_not_block_other_requests() {
    let root = tempfile::tempdir().unwrap();
    assert!(std::process::Command::new("mkfifo").arg(root.path().join("hangs")).status().unwrap().success());
    // While the pipe has a writer, each read waits.
    let _writer = File::options().read(true).write(true).open(root.path().join("hangs")).unwrap();
    let bucket = Bucket::open(&location(root.path()), &Access::default()).unwrap();
    for _ in 0..THREADS_MAX {
        let _ = tokio::time::timeout(Duration::from_millis(100), bucket.run(Action::Get("hangs".into()))).await;
    }
    let reply = tokio::time::timeout(TIMEOUT, bucket.run(Action::Put("other".into(), "object".into()))).await;
    assert!(matches!(reply, Ok(Reply::Done)), "{reply:?}");
}

#[test]
fn spellings_of_one_place_have_one_name() {
    for (url, variable, expected) in [
        ("/a//b/./", None, "/a/b"),
        ("file:///a/b", None, "/a/b"),
        ("s3://bucket/a/?region=eu-west-1", None, "s3://bucket/a"),
        ("s3://bucket/a?endpoint=https://HOST:443/", Some("https://other"), "s3://bucket/a?endpoint=https://host"),
        ("s3://bucket/a", Some("https://host"), "s3://bucket/a?endpoint=https://host"),
    ] {
        assert_eq!(url.parse::<Location>().unwrap().place_name(&|_| variable.map(str::to_owned)), expected);
    }
}
