//! The files and the shrunk command of a failed run of `quorate dev --chaos`.

use std::fs;

use serde_json::Value;

use super::parent::Dev;
use crate::process;

#[test]
fn the_reports_have_the_output_as_text() {
    let directory = tempfile::tempdir().unwrap();
    let (path, names) = (directory.path().display(), ["timeline", "json", "junit"]);
    let script =
        format!(r"mkdir {path}/once 2>/dev/null && exit; echo warned >&2; printf '\033[31m\074b>&\001'; exit 3");
    let files = names.map(|name| format!("--{name}={path}/{name}"));
    let flags =
        ["dev", "--chaos", "--members=1", "--seeds=4..9", &files[0], &files[1], &files[2], "--", "sh", "-c", &script];
    let (code, stdout, stderr) = process::run(&flags, &[]);
    assert_eq!((code, stdout.as_str()), (3, "\x1b[31m<b>&\x01"), "{stderr}");
    assert!(stderr.contains("\nwarned\n") && stderr.contains("Totals of 2 seeds"), "{stderr}");

    let [page, json, junit] = names.map(|name| fs::read_to_string(directory.path().join(name)).unwrap());
    assert!(page.contains("<code>&lt;b&gt;&amp;\u{fffd}</code>") && page.contains("<code>warned</code>"), "{page}");
    assert!(
        junit.contains(r#"tests="2" skipped="0" failures="1""#) && junit.contains("&lt;b&gt;&amp;\u{fffd}"),
        "{junit}"
    );
    assert!(!page.contains("<b>") && !junit.contains("<b>"));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert!(json["passed"] == false && json["seeds_left"] == 3 && json["failure"].is_null(), "{json}");
    let command = json["seeds"][1]["failure"]["command"].as_str().unwrap();
    assert!(command.starts_with("quorate dev --chaos --seed=5 --members=1 -- sh -c \"mkdir "), "{command}");
}

#[test]
#[ignore = "slow: repeats a run"]
fn shrinking_keeps_only_the_fault_that_breaks_the_command() {
    // The command fails if its connection is closed, but reports that only after further faults.
    let script = r"exec 3<>/dev/tcp/${ETCD_ENDPOINTS/://}; printf 'GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n' >&3
                   sleep 4; ! timeout 1 cat <&3 >/dev/null";
    let flags = "--chaos --seed=0 --members=1 --faults=latency,kill,pause --longest-fault=100ms --steps=1,2,3 --shrink";
    let mut dev = Dev::spawn(&flags.split(' ').chain(["--", "bash", "-c", script]).collect::<Vec<_>>(), &[]);
    dev.until_printed("no faults: passed");
    assert_eq!(dev.wait().code(), Some(1));
    assert!(dev.output().contains("With 1 fault (kill), the command failed in") && dev.output().contains(" --steps="));
}
