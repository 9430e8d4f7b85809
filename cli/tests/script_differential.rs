//! Gives the same generated `txn` and `watch -i` scripts to etcdctl 3.7 and to quoratectl, and compares their exit codes and
//! the requests that they send. Where etcdctl silently drops part of a script, quoratectl must refuse the script.
//!
//! `QUORATE_SEEDS=1000..5000` chooses the scripts.

mod generate;
mod recorder;

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quorate_launcher::programs;
use tokio::io::AsyncWriteExt as _;

use self::generate::{LAST_KEY, Script};
use self::recorder::{Recorder, Sent};
use crate::processes::{as_etcdctl, command};

#[derive(Debug, PartialEq)]
enum Outcome {
    Sent(Vec<Sent>),
    Refused(Option<i32>),
}

async fn run(program: &Path, arguments: &[&str], script: &[u8]) -> Outcome {
    let mut recorder = Recorder::start().await;
    let mut command = tokio::process::Command::from(command(program, &recorder.endpoint, arguments));
    command.arg("--command-timeout=60s").arg("--dial-timeout=60s").kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(script).await.unwrap();
    // The end of the input would end the watches before they are created.
    let _open = (arguments[0] == "watch").then_some(stdin);
    let mut sent = Vec::new();
    loop {
        tokio::select! {
            biased;
            Some(request) = recorder.requests.recv() => match request {
                Sent::Watch(watch) if watch.key == LAST_KEY => return Outcome::Sent(sent),
                request => sent.push(request),
            },
            status = child.wait() => {
                let code = status.unwrap().code();
                sent.extend(recorder.requests.try_recv());
                let has_sent_txn = matches!(sent[..], [Sent::Txn(_)]);
                return if has_sent_txn { Outcome::Sent(sent) } else { Outcome::Refused(code) };
            }
            () = tokio::time::sleep(Duration::from_secs(60)) => panic!("{program:?} hangs on {}", script.escape_ascii()),
        }
    }
}

async fn compare(arguments: &[&str], generate: fn(u64) -> Script) {
    let etcdctl = &programs::etcd_release("3.7", "etcdctl");
    let (mut different, mut accepted) = (Vec::new(), 0);
    for seed in crate::seeds(0..100) {
        let Script { text, is_lossy } = generate(seed);
        let (theirs, ours) = tokio::join!(run(etcdctl, arguments, &text), run(as_etcdctl(), arguments, &text));
        accepted += usize::from(matches!(ours, Outcome::Sent(_)));
        let is_right = if is_lossy { matches!(ours, Outcome::Refused(Some(3 | 4 | 128))) } else { ours == theirs };
        if !is_right {
            let text = text.escape_ascii();
            different.push(format!(
                "seed {seed}, lossy {is_lossy}: {text}\n  etcdctl:    {theirs:?}\n  quoratectl: {ours:?}"
            ));
        }
    }
    assert!(different.is_empty(), "{} differences:\n{}", different.len(), different.join("\n"));
    assert!(accepted >= crate::seeds(0..100).count() / 4, "only {accepted} scripts were valid");
}

#[tokio::test]
#[ignore = "needs etcdctl 3.7"]
async fn transactions_are_read_as_by_etcdctl() {
    compare(&["txn"], generate::txn).await;
}

#[tokio::test]
#[ignore = "needs etcdctl 3.7"]
async fn watches_are_read_as_by_etcdctl() {
    compare(&["watch", "-i"], generate::watches).await;
}
