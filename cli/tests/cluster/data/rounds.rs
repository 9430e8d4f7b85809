//! Tests commands that handle many keys in few round trips.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::transfer::import_of;
use super::{Shell, fill, on_quorate};
use crate::cluster::undo::intercept;

const KEYS: usize = 300;

fn key(number: usize) -> String {
    format!("a/{number:05}")
}

/// Returns the output of `get` for all keys. Those with the numbers `others` have the value `other`.
fn listing(others: &[usize]) -> String {
    let line = |number| format!("{}\n{}\n", key(number), if others.contains(&number) { "other" } else { "old" });
    (0..KEYS).map(line).collect()
}

pub(super) fn concurrent_transactions_of_an_import_spare_existing_keys(shell: Shell) {
    fill(shell, (0..KEYS).map(|number| (key(number), "old")));
    let (_file, import) = import_of(shell.ok("export a/"));
    shell.ok("del a/ --prefix");
    fill(shell, [(key(100), "other"), (key(101), "old"), (key(250), "other")]);
    let output = shell.ok(&format!("{import} --max-txn-ops=3 --accept-skipped"));
    assert!(output.contains("Done: 297 created, 1 unchanged, 2 skipped.\n"), "{output}");
    assert_eq!(shell.ok("get a/ --prefix"), listing(&[100, 250]));
}

/// The server accepts only four operations per transaction.
pub(super) fn concurrent_transactions_of_an_undo_spare_later_changes(shell: Shell) {
    fill(shell, (0..KEYS).map(|number| (key(number), "old")));
    let deleted: serde_json::Value = shell.ok("del a/ --prefix -w json").parse().unwrap();
    fill(shell, [(key(100), "other"), (key(250), "other")]);
    let output = shell.ok(&format!("undo a/ --revisions={} --apply --accept-skipped", deleted["header"]["revision"]));
    assert!(output.ends_with("Done: 298 restored, 2 skipped.\n"), "{output}");
    assert_eq!(shell.ok("get a/ --prefix"), listing(&[100, 250]));
}

#[test]
fn an_export_reads_thousands_of_small_keys_per_request() {
    let scenario = |shell: Shell| {
        fill(shell, (0..6000).map(|number| (key(number), "v")));
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        // Only a request has the prefix in it.
        let relay = intercept(shell, move |_, sent| {
            counted.fetch_add(usize::from(sent.windows(2).any(|pair| pair == b"a/")), Ordering::Relaxed);
        });
        assert!(Shell(&relay).ok("export a/ --dial-timeout=60s").ends_with("{\"keys\":6000}\n"));
        let requests = requests.load(Ordering::Relaxed);
        assert!((3..12).contains(&requests), "{requests} requests");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn keys_that_an_import_leaves_unchanged_do_not_count_against_a_quota() {
    let scenario = |shell: Shell| {
        let value = "v".repeat(200);
        fill(shell, (0..KEYS).map(|number| (key(number), value.as_str())));
        let (_file, import) = import_of(shell.ok("export a/"));
        // The first transaction has only new keys, and the second has one.
        shell.ok(&format!("del {} {} --range; quota set a/ 82kB", key(0), key(129)));
        let output = shell.ok(&import);
        assert!(output.contains("Done: 129 created, 171 unchanged.\n"), "{output}");
    };
    on_quorate(scenario, &[]);
}
