//! Finds the bug of the lock without fencing, and checks the corrected program.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_client::{Channel, Client, Error};
use fencing::issue_invoices;
use quorate_sim::chaos::{Chaos, Node, Run};

async fn worker(node: Node, fencing: bool, sent: Arc<Mutex<BTreeSet<u64>>>) -> Result<(), Error> {
    let client = Client::from_channel(Channel::Custom(node.channel()), None).await?;
    let send = |number| assert!(sent.lock().unwrap().insert(number), "invoice {number} was sent twice");
    issue_invoices(client, fencing, send).await
}

async fn invoices_are_unique(run: Run, fencing: bool) {
    let sent = Arc::new(Mutex::new(BTreeSet::new()));
    let shared = sent.clone();
    run.copies(move |node| worker(node, fencing, shared.clone())).await;
    assert!(!sent.lock().unwrap().is_empty(), "no invoice was sent");
}

fn chaos() -> Chaos {
    Chaos::new().seeds(0..20).duration(Duration::from_secs(10))
}

#[test]
fn with_fencing() {
    chaos().test(|run| invoices_are_unique(run, true));
}

#[test]
#[ignore = "fails, to show the report"]
fn without_fencing() {
    chaos().seeds(0..200).test(|run| invoices_are_unique(run, false));
}

#[test]
fn the_bug_is_found_and_explained() {
    let chaos = chaos().seeds(0..200).report_directory(env!("CARGO_TARGET_TMPDIR"));
    let failure = chaos.try_test(|run| invoices_are_unique(run, false)).unwrap_err();
    assert!(failure.message.contains("was sent twice") && failure.is_deterministic, "{failure}");
    assert!((1..failure.faults_drawn).contains(&failure.faults.len()), "{failure}");
    let path = failure.timeline.as_ref().unwrap();
    for part in [&format!("seed {}", failure.seed), &failure.faults[0], path.to_str().unwrap()] {
        assert!(failure.to_string().contains(part), "{failure}");
    }
    let page = std::fs::read_to_string(path).unwrap();
    assert!(page.contains(&failure.message[..20]) && page.contains("invoices/latest"));
}

#[test]
fn a_seed_is_deterministic() {
    let hashes = || {
        let passed = chaos().seeds(0..2).try_test(|run| invoices_are_unique(run, true)).unwrap();
        passed.iter().map(|seed| seed.hash).collect::<Vec<_>>()
    };
    let first = hashes();
    assert_eq!(first, hashes());
    assert_ne!(first[0], first[1]);
}
