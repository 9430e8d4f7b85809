//! Probes for watchers. Each variant has its own stream, and closing the stream returns all of its responses.

use serde_json::{Value, json};

use super::{delete_all, put};
use crate::differential::cluster::{Options, REQUEST_BYTES_MAX};
use crate::differential::fields::probe::{Group, Probe};
use crate::differential::fields::step::{Call, Step, call};
use crate::differential::op::Op;

const OPEN: Op = Op::WatchOpen { stream: 0, user: None, member: 0 };
const CLOSE: [Op; 2] = [Op::WatchSync, Op::WatchClose { stream: 0 }];

pub(super) fn create(request: &Value) -> Call {
    call("Watch/Watch", json!({"create_request": request}))
}

fn progress() -> Call {
    call("Watch/Watch", json!({"progress_request": {}}))
}

/// Returns the steps that wait for all events of the stream, and then close it.
pub(super) fn drain() -> Vec<Step> {
    let wait = Op::WatchAwait { stream: 0, watcher: -1, notifications: 1 };
    [progress().into(), wait.into()].into_iter().chain(CLOSE.map(Step::from)).collect()
}

/// Returns a probe that sends `subject` between the writes `before` and `after`.
fn probe(before: Vec<Call>, subject: Call, after: Vec<Call>) -> Probe {
    Probe::new(subject)
        .before(before)
        .before([OPEN])
        .before([create(&json!({"key": "b", "watch_id": 50}))])
        // The reply to this request shows that the server has handled the subject, which may get no reply itself.
        .after([create(&json!({"key": "idle", "watch_id": 51}))])
        .after(after)
        .after(drain())
}

pub(super) fn options() -> Group {
    let subjects = [
        create(&json!({
            "key": "a", "range_end": "z", "start_revision": "@-1", "progress_notify": true, "filters": ["NOPUT"],
            "prev_kv": true, "watch_id": 7, "fragment": true,
        })),
        create(&json!({"key": "a", "filters": ["NODELETE"], "start_revision": -1})),
        call("Watch/Watch", json!({"cancel_request": {"watch_id": 50}})),
        progress(),
    ];
    Group::new(
        subjects.map(|it| probe(vec![put("a", "1"), put("b", "1")], it, vec![put("a", "2"), delete_all()])).into(),
    )
}

/// Catch-ups that etcd splits by the number of revisions, and into fragments.
pub(super) fn catch_up() -> Group {
    let long = |key: &str| {
        let subject = create(&json!({"key": key, "range_end": "z", "start_revision": 2}));
        probe(vec![], subject, vec![]).keeping(&["create_request", "key", "start_revision"])
    };
    let value = "v".repeat(REQUEST_BYTES_MAX - 200);
    let large = (0..10).map(|number| put(&format!("large/{number}"), &value)).collect();
    let subject =
        create(&json!({"key": "l", "range_end": "m", "start_revision": "@-9", "prev_kv": true, "fragment": true}));
    Group::new(vec![
        long("a").given((0..1100).map(|number| put(if number % 20 == 0 { "rare" } else { "a" }, "1"))),
        long("rare"),
        probe(large, subject, vec![delete_all()]).given([delete_all()]).keeping(&[
            "create_request",
            "key",
            "range_end",
            "start_revision",
            "prev_kv",
        ]),
    ])
}

/// A second watcher serves as the clock. When it has had three notifications, the first watcher was due for one.
pub(super) fn notifications() -> Group {
    let probe = Probe::new(create(&json!({"key": "a", "progress_notify": true})))
        .keeping(&["create_request", "key"])
        .before([OPEN])
        .after([create(&json!({"key": "a", "progress_notify": true, "watch_id": 50}))])
        .after([Op::WatchAwait { stream: 0, watcher: 50, notifications: 3 }])
        .after(CLOSE);
    let options = Options { flags: &["--watch-progress-notify-interval=100ms"], ..Options::default() };
    Group { options, ..Group::new(vec![probe]) }
}
