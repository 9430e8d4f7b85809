//! Generates users, roles and permissions. They are created while authentication is disabled, and then enforced for a
//! while.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_api::{authpb, etcdserverpb as pb};

use super::Generator;
use crate::api::Request;

/// `ghost` never exists.
const USERS: [&str; 4] = ["root", "alice", "bob", "ghost"];
const ROLES: [&str; 4] = ["root", "reader", "writer", "nothing"];
/// The password that clients send as [`HASH`].
pub(crate) const HASHED_PASSWORD: &str = "new-secret";
/// A bcrypt hash of [`HASHED_PASSWORD`] with the lowest cost.
pub(crate) const HASH: &str = "$2a$04$abcdefghijklmnopqrstuu3Pu20TXel8FhhEnNrY5yjlYxuoMtNsa";

impl Generator {
    /// The user that makes the next calls.
    pub(super) fn caller(&mut self) -> Option<&'static str> {
        if !self.enabled {
            return if self.chance(1, 50) { Some("ghost") } else { None };
        }
        match self.below(20) {
            0 => None,
            1 => Some("ghost"),
            2..6 => Some("alice"),
            6..9 => Some("bob"),
            _ => Some("root"),
        }
    }

    /// Returns whether `request` may take access away from a client. A grant may replace a wider permission.
    pub(super) fn may_revoke(&self, request: &Request) -> bool {
        match request {
            Request::AuthEnable(_) => true,
            Request::UserDelete(_)
            | Request::UserChangePassword(_)
            | Request::UserRevokeRole(_)
            | Request::RoleDelete(_)
            | Request::RoleGrantPermission(_)
            | Request::RoleRevokePermission(_) => self.enabled,
            _ => false,
        }
    }

    pub(super) fn auth(&mut self, invalid: bool) {
        match self.below(24) {
            0 if !self.enabled => self.enable(),
            0 | 1 if self.enabled => self.call(pb::AuthDisableRequest {}),
            1..4 => self.authenticate(invalid),
            4 => self.call(pb::AuthStatusRequest {}),
            5 => self.change_password(),
            6..13 => self.users(invalid),
            _ => self.roles(invalid),
        }
    }

    /// Creates what authentication needs, enables it, and gets a token for each user.
    fn enable(&mut self) {
        self.user = None;
        for name in &USERS[..3] {
            self.call(pb::AuthUserAddRequest { name: (*name).into(), password: password(name), ..Default::default() });
        }
        self.call(pb::AuthRoleAddRequest { name: "root".into() });
        if !self.chance(1, 6) {
            self.call(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() });
        }
        for (user, role) in [("alice", "reader"), ("bob", "writer")] {
            self.call(pb::AuthRoleAddRequest { name: role.into() });
            self.grant(role);
            self.call(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() });
        }
        self.call(pb::AuthEnableRequest {});
        for name in &USERS[..3] {
            self.call(pb::AuthenticateRequest { name: (*name).into(), password: password(name) });
        }
    }

    fn authenticate(&mut self, invalid: bool) {
        let name = self.pick(&USERS);
        let password = if invalid { "wrong".into() } else { password(name) };
        self.call(pb::AuthenticateRequest { name: name.into(), password });
    }

    /// Sends a password, a hash, both or neither, and then tries each password that could result.
    fn change_password(&mut self) {
        let name = || "carol".to_owned();
        let password = self.pick(&["", "plain"]).to_owned();
        let hashed_password = BASE64_STANDARD.encode(self.pick(&["", HASH]));
        self.call(pb::AuthUserAddRequest { name: name(), password: "plain".into(), ..Default::default() });
        self.call(pb::AuthUserChangePasswordRequest { name: name(), password, hashed_password });
        for password in ["", "plain", HASHED_PASSWORD] {
            self.call(pb::AuthenticateRequest { name: name(), password: password.into() });
        }
    }

    fn users(&mut self, invalid: bool) {
        let name = if invalid { self.pick(&["", "ghost", "root"]) } else { self.pick(&USERS[..3]) };
        let role = self.pick(&ROLES);
        match self.below(8) {
            0 => {
                self.call(pb::AuthUserAddRequest { name: name.into(), password: password(name), ..Default::default() })
            }
            1 | 2 => self.call(pb::AuthUserGetRequest { name: name.into() }),
            3 => self.call(pb::AuthUserListRequest {}),
            // Root is deleted rarely: without it authentication cannot be disabled.
            4 if name != "root" || invalid => self.call(pb::AuthUserDeleteRequest { name: name.into() }),
            5 => {
                let request = pb::AuthUserChangePasswordRequest {
                    name: name.into(),
                    password: password(name),
                    ..Default::default()
                };
                self.call(request);
            }
            6 => self.call(pb::AuthUserRevokeRoleRequest { name: name.into(), role: role.into() }),
            _ => self.call(pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() }),
        }
    }

    fn roles(&mut self, invalid: bool) {
        let name = if invalid { self.pick(&["", "nothing", "root"]) } else { self.pick(&ROLES[..3]) };
        match self.below(8) {
            0 => self.call(pb::AuthRoleAddRequest { name: name.into() }),
            1 | 2 => self.call(pb::AuthRoleGetRequest { role: name.into() }),
            3 => self.call(pb::AuthRoleListRequest {}),
            4 => self.call(pb::AuthRoleDeleteRequest { role: name.into() }),
            5 => {
                let (key, range_end) = self.permitted();
                self.call(pb::AuthRoleRevokePermissionRequest {
                    role: name.into(),
                    key: key.into(),
                    range_end: range_end.into(),
                });
            }
            6 if invalid => {
                let perm = authpb::Permission { key: vec![].into(), range_end: vec![b'x'].into(), perm_type: 0 };
                let perm = if self.chance(1, 2) { Some(perm) } else { None };
                self.call(pb::AuthRoleGrantPermissionRequest { name: name.into(), perm });
            }
            _ => self.grant(name),
        }
    }

    fn grant(&mut self, role: &str) {
        let (key, range_end) = self.permitted();
        let perm_type = self.pick(&[0, 1, 2]);
        let perm = Some(authpb::Permission { perm_type, key: key.into(), range_end: range_end.into() });
        self.call(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm });
    }

    /// Few ranges, so that a permission to revoke often exists. Each key has only one range end: with several, etcd may
    /// store the same permission twice.
    fn permitted(&mut self) -> (Vec<u8>, Vec<u8>) {
        self.pick(&[
            (b"a".to_vec(), b"b".to_vec()),
            (b"ab/".to_vec(), b"ab0".to_vec()),
            (b"b/1".to_vec(), vec![]),
            (b"b/".to_vec(), b"c".to_vec()),
            (b"c".to_vec(), vec![0]),
        ])
    }
}

/// The password of a user in every script.
pub(crate) fn password(name: &str) -> String {
    format!("{name}'s secret")
}
