//! Probes for users and roles. Logins show the effect on a password, and reads and writes the effect on permissions.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::{delete_all, grant, put, put_leased, read_all};
use crate::differential::certificates::{ROOT, STRANGER, UNNAMED};
use crate::differential::cluster::Options;
use crate::differential::fields::probe::{Group, Probe};
use crate::differential::fields::step::{Call, call};
use crate::differential::generate::{HASH, HASHED_PASSWORD};

fn enable() -> [Call; 3] {
    [
        call("Auth/UserAdd", json!({"name": "root", "password": "secret"})),
        call("Auth/UserGrantRole", json!({"user": "root", "role": "root"})),
        call("Auth/AuthEnable", json!({})),
    ]
}

pub(super) fn group() -> Group {
    let mut probes = vec![Probe::new(login("root", "secret")).given(enable())];
    probes.extend(passwords());
    probes.extend(permissions());
    probes.push(Probe::new(admin("AuthDisable", json!({}))).after([call("Auth/AuthStatus", json!({}))]));
    Group::new(probes)
}

/// Callers with a trusted certificate, such as health probes, first while a lease has no key and then while it has one.
pub(super) fn certificates() -> Group {
    let without_fields = [
        "Maintenance/Status",
        "Maintenance/Alarm",
        "Maintenance/HashKV",
        "Maintenance/Defragment",
        "Cluster/MemberList",
        "Lease/LeaseLeases",
        "Auth/AuthStatus",
        "Auth/UserList",
        "KV/Txn",
    ];
    let mut calls = Vec::from(without_fields.map(|method| call(method, json!({}))));
    calls.extend([
        read_all(),
        put("b", "1"),
        call("KV/RangeStream", json!({"key": "a"})),
        call("Lease/LeaseTimeToLive", json!({"ID": 1})),
        call("Lease/LeaseTimeToLive", json!({"ID": 1, "keys": true})),
        call("Lease/LeaseKeepAlive", json!({"ID": 1})),
        call("Maintenance/Alarm", json!({"action": "DEACTIVATE", "alarm": "NOSPACE"})),
        call("Cluster/MemberRemove", json!({"ID": 9})),
        call("Auth/UserGet", json!({"name": "root"})),
    ]);
    let by_all =
        || [STRANGER, UNNAMED, ROOT].into_iter().flat_map(|caller| calls.iter().map(move |it| it.clone().by(caller)));
    let probe = Probe::new(login("root", "secret").by(UNNAMED))
        .given([grant(1)])
        .given(enable())
        .given([login("root", "secret")])
        .given(by_all())
        .given([put_leased("a", 1).by(ROOT)])
        .given(by_all());
    Group { options: Options { has_certificates: true, ..Options::default() }, ..Group::new(vec![probe]) }
}

fn admin(method: &str, request: Value) -> Call {
    call(&format!("Auth/{method}"), request).by("root")
}

fn login(name: &str, password: &str) -> Call {
    call("Auth/Authenticate", json!({"name": name, "password": password}))
}

fn passwords() -> Vec<Probe> {
    let probe = |method, request| {
        Probe::new(admin(method, request))
            .before([admin("UserDelete", json!({"name": "ann"}))])
            .after(["", "old", "new", HASHED_PASSWORD].map(|password| login("ann", password)))
    };
    let change = |hash: &str, no_password: bool| {
        probe("UserChangePassword", json!({"name": "ann", "password": "new", "hashedPassword": hash})).before([admin(
            "UserAdd",
            json!({"name": "ann", "password": "old", "options": {"no_password": no_password}}),
        )])
    };
    let hash = BASE64_STANDARD.encode(HASH);
    let add = json!({"name": "ann", "password": "new", "hashedPassword": hash, "options": {"no_password": true}});
    // Only the plain password is tried. See "hashes-of-new-users" in justified.rs.
    let add = Probe::new(admin("UserAdd", add))
        .before([admin("UserDelete", json!({"name": "ann"}))])
        .after([login("ann", "new")]);
    let mut probes = vec![add, change(&hash, false)];
    // The output of `htpasswd | base64` has another prefix, and line breaks inside and outside.
    let mut piped = BASE64_STANDARD.encode(HASH.replace("$2a$", "$2y$") + "\n");
    piped.insert(76, '\n');
    let unusual = [
        (&*hash, true),
        (HASH, true),
        (HASH, false),
        (&*piped, false),
        ("/w==", false),
        ("eB==", false),
        ("eA", false),
    ];
    probes.extend(unusual.map(|(hash, no_password)| change(hash, no_password).keeping(&["name", "hashedPassword"])));
    probes
}

fn permissions() -> Vec<Probe> {
    let permission =
        |role: &str, kind: &str| json!({"name": role, "perm": {"permType": kind, "key": "a", "range_end": "c"}});
    let before = [
        delete_all().by("root"),
        admin("UserDelete", json!({"name": "ann"})),
        admin("RoleDelete", json!({"role": "staff"})),
        admin("RoleDelete", json!({"role": "new"})),
        admin("UserAdd", json!({"name": "ann", "password": "old"})),
        admin("RoleAdd", json!({"name": "staff"})),
        admin("RoleGrantPermission", permission("staff", "READ")),
        admin("UserGrantRole", json!({"user": "ann", "role": "staff"})),
        login("ann", "old"),
    ];
    let after = [
        call("KV/Range", json!({"key": "b"})).by("ann"),
        put("b", "1").by("ann"),
        admin("UserList", json!({})),
        admin("RoleList", json!({})),
    ];
    let calls = [
        admin("UserGet", json!({"name": "ann"})),
        admin("UserDelete", json!({"name": "ann"})),
        admin("UserGrantRole", json!({"user": "ann", "role": "root"})),
        admin("UserRevokeRole", json!({"name": "ann", "role": "staff"})),
        admin("RoleAdd", json!({"name": "new"})),
        admin("RoleGet", json!({"role": "staff"})),
        admin("RoleDelete", json!({"role": "staff"})),
        admin("RoleGrantPermission", permission("staff", "WRITE")),
        admin("RoleGrantPermission", permission("staff", "READWRITE")),
        admin("RoleRevokePermission", json!({"role": "staff", "key": "a", "range_end": "c"})),
    ];
    calls.map(|call| Probe::new(call).before(before.clone()).after(after.clone())).into()
}
