//! Probes for maintenance, for membership changes, and for a member that lags.

use serde_json::json;

use super::watch::{create, drain};
use super::{delete_all, grant, kv, put, put_leased, read_all};
use crate::differential::cluster::Options;
use crate::differential::fields::probe::{Group, Probe};
use crate::differential::fields::step::{Call, call};
use crate::differential::op::Op;
use crate::differential::topology::{Change, LAGGING};

fn plain(method: &str) -> Call {
    call(method, json!({}))
}

pub(super) fn maintenance() -> Group {
    let alarm = |action: &str, member: u64, kind: &str| {
        call("Maintenance/Alarm", json!({"action": action, "memberID": member, "alarm": kind}))
    };
    let clear = [0, 7].map(|member| ["NOSPACE", "CORRUPT"].map(|kind| alarm("DEACTIVATE", member, kind))).concat();
    let effects = [plain("Maintenance/Alarm"), plain("Maintenance/Status"), put("a", "1"), delete_all()];
    let probe = |action, kind| {
        Probe::new(alarm(action, 7, kind)).before(clear.clone()).before([delete_all()]).after(effects.clone())
    };
    let without_fields = ["Health/List", "Maintenance/Hash", "Maintenance/Snapshot", "Maintenance/Defragment"];
    Group::new(vec![
        Probe::new(call("Health/Check", json!({"service": "other"}))).given(without_fields.map(plain)),
        Probe::new(call("Health/Watch", json!({"service": "other"}))),
        probe("ACTIVATE", "NOSPACE"),
        probe("ACTIVATE", "CORRUPT"),
        probe("DEACTIVATE", "NOSPACE").before([alarm("ACTIVATE", 7, "NOSPACE")]),
    ])
}

/// These probes need a member that is down. Otherwise etcd would carry out the downgrade at some moment.
fn downgrades() -> [Probe; 2] {
    let downgrade = |action: &str| call("Maintenance/Downgrade", json!({"action": action, "version": "3.6"}));
    let probe = |action| Probe::new(downgrade(action)).after([plain("Maintenance/Status"), downgrade("CANCEL")]);
    [probe("ENABLE"), probe("CANCEL").before([downgrade("ENABLE")])]
}

/// The members have the IDs 1 to 3, and the added member has 4. A leadership transfer races with the election timeout.
pub(super) fn members() -> Group {
    let add = call("Cluster/MemberAdd", json!({"peerURLs": ["http://peer-3"], "isLearner": true}));
    let remove = call("Cluster/MemberRemove", json!({"ID": 4}));
    let list = call("Cluster/MemberList", json!({"linearizable": true}));
    let probe = |subject| Probe::new(subject).after([list.clone(), remove.clone()]);
    let update = call("Cluster/MemberUpdate", json!({"ID": 4, "peerURLs": ["http://peer-3", "http://client-3"]}));
    let probes = vec![
        // Only a leader looks at the target of the second call. The reads show the new term.
        Probe::new(call("Maintenance/MoveLeader", json!({"targetID": 2})))
            .before([Op::Arrange(Change::LeadFirst)])
            .after([plain("Maintenance/MoveLeader").at(1), read_all().at(1), read_all().at(2)]),
        probe(add.clone()).given([Op::Arrange(Change::LeadFirst)]),
        probe(remove.clone()).before([add.clone()]),
        probe(call("Cluster/MemberPromote", json!({"ID": 4}))).before([add.clone()]),
        probe(update).before([add]).keeping(&["peerURLs"]),
    ];
    let options = Options { flags: &["--strict-reconfig-check=false"], ..Options::default() };
    Group { members: 3, options, attempts: 3, probes }
}

/// A member misses four revisions, answers from its old state, and catches up. Its answers race with the timeout after
/// which a call counts as unanswered.
pub(super) fn lagging() -> Group {
    let watch = |start: &str| create(&json!({"key": "a", "range_end": "z", "start_revision": start, "prev_kv": true}));
    let local = [plain("Maintenance/HashKV").at(LAGGING)];
    let [enable, cancel] = downgrades();
    let mut probes = vec![
        enable
            .given([Op::Arrange(Change::LeadFirst), Op::WatchOpen { stream: 0, user: None, member: LAGGING }])
            .given([watch("@1"), put("a", "1"), put("b", "1")])
            .given([Op::Arrange(Change::Detach)]),
        cancel,
        Probe::new(call("Cluster/MemberList", json!({"linearizable": true})).at(LAGGING))
            .given([grant(1), put_leased("a", 1), put("b", "2"), delete_all(), put("a", "3")])
            .given([Op::Arrange(Change::Strand)])
            .given([create(&json!({"key": "a"})), watch("@-5"), watch("@-1")]),
    ];
    let reads = kv::range_forms(&json!({"key": "a", "serializable": true}));
    probes.extend(reads.into_iter().map(|read| Probe::new(read.at(LAGGING))));
    // Quorate first tries to get a read index for these calls, so they come after the member has given up its leader.
    let future = call("KV/Range", json!({"key": "a", "revision": "@0", "serializable": true})).at(LAGGING);
    probes.push(
        Probe::new(read_all().at(LAGGING))
            .given(local)
            .given([future])
            .given([Op::Arrange(Change::Heal)])
            .given(drain()),
    );
    Group { members: 3, options: Options { has_relays: true, ..Options::default() }, attempts: 3, probes }
}
