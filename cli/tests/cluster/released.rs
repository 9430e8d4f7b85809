//! This version reads the export and the contexts that release 0.2.0 wrote. Never change those files.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::command::quoratectl;
use super::undo::{Shell, on_quorate};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/files-0.2.0");

#[test]
fn a_released_export_gives_the_keys_that_its_cluster_had() {
    let scenario = |shell: Shell| {
        let file = format!("{FILES}/export.jsonl");
        assert_eq!(quoratectl(shell.0, &["import", &file]).output().unwrap().stdout, b"Done: 5 created.\n");
        let keys = quoratectl(shell.0, &["get", "app/", "--prefix"]).output().unwrap().stdout;
        let sum = hex::encode(Sha256::digest(keys));
        assert_eq!(sum, "4fbb3bc851a864286b8cfccf9a5b0d5a282d1062cec29e4ed9cf8c8496bd89ed");
        let released = std::fs::read_to_string(file).unwrap();
        assert_eq!(shell.ok("export app/"), released.replace("\"revision\":6", "\"revision\":2"));
    };
    on_quorate(scenario, &[]);
}

#[test]
fn released_contexts_keep_their_settings() {
    let mut list = quorate_launcher::programs::command(env!("CARGO_BIN_EXE_quoratectl"));
    let output = list.args(["context", "list", "-w", "json"]).env("XDG_CONFIG_HOME", FILES).output().unwrap();
    let listed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let context = |index: usize| json!(["name", "current", "settings"].map(|field| &listed["contexts"][index][field]));
    assert_eq!(context(0), json!(["local", true, { "endpoints": ["127.0.0.1:3510"] }]));
    let endpoints = ["https://a.example.com:2379", "https://b.example.com:2379"];
    assert_eq!(
        context(1),
        json!(["prod", false, { "command-timeout": "9s", "endpoints": endpoints, "user": "alice" }])
    );
}
