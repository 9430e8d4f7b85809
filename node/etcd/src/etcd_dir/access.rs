//! Follows users, roles and alarms through etcd's log, to decide each request as etcd did.

use std::collections::BTreeMap;

use quorate_core::auth::{AuthCommand, Author, Permission};
use quorate_core::command::Command;
use quorate_core::operation::{Proposal, Provenance};
use quorate_core::request::{Alarm, AlarmKind, PutRequest, RequestOp, TxnRequest};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::{AuthState, Change, History, Import, ImportError, Need, Store, View, import};
use quorate_core::{Blob, LogIndex, NodeId, Revision, Term};

use super::request::nothing;
use super::rules::Release;
use super::{Unsupported, entry};

/// Users, roles and alarms as of the last entry.
#[derive(Debug)]
pub(super) struct Access {
    /// A store without keys, which applies only the changes of users, roles and alarms.
    store: Store,
    /// The permissions of each role in etcd's order. Unlike the store, etcd may list a range twice.
    permissions: BTreeMap<String, Vec<Permission>>,
}

struct NoKeys;

impl History for NoKeys {
    type Error = ImportError;

    fn changes(&self, _: &mut dyn FnMut(Change) -> Result<(), ImportError>) -> Result<(), ImportError> {
        Ok(())
    }

    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, ImportError> {
        Err(ImportError(format!("there is no value at revision {revision}.{sub}")))
    }
}

impl Access {
    /// Begins with the users, roles and alarms in etcd's database.
    pub(super) fn new(auth: AuthState, alarms: Vec<Alarm>) -> Result<Self, Unsupported> {
        let (index, term) = (LogIndex(1), Term(1));
        let plan = Import { leases: Vec::new(), alarms, auth, floor: Revision(-1), bump: 0, index, term };
        let mut rows = MemRows::default();
        let imported = import(&NoKeys, &plan, None, &quorate_core::v2::State::default(), &mut |key, value| {
            rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
            Ok(())
        });
        imported.map_err(|error| Unsupported(error.to_string()))?;
        let store = Store::load(NodeId(1), &rows).map_err(|error| Unsupported(error.to_string()))?;
        Ok(Self { store, permissions: plan.auth.roles })
    }

    /// Returns the command that has the effect which the next request had in etcd, and the author that the store is to
    /// check. [`Author::Member`] stands for a request that has passed etcd's checks.
    pub(super) fn decide(&mut self, command: Command, author: Author, release: Release) -> (Command, Author) {
        let view = self.store.view();
        let is_root = view.authorize(&author, &Need::Root).is_ok();
        let command = match command {
            Command::Txn(txn) => {
                if release.checks_txns_in_depth() {
                    return (Command::Txn(txn), author);
                }
                if passes_top_level_checks(&view, &txn, &author) { Command::Txn(txn) } else { nothing() }
            }
            // Root may revoke a lease even if users or roles have changed since it was authenticated.
            Command::LeaseRevoke(_) if is_root && release >= Release::V3_5 => command,
            Command::Auth(AuthCommand::OpenSession { .. }) => command,
            Command::Auth(change) if is_root => self.change(change, release).map_or_else(nothing, Command::Auth),
            Command::Auth(_) => nothing(),
            Command::RaiseAlarm(_) | Command::ClearAlarm(_) => {
                self.apply(command.clone());
                command
            }
            command => return (command, author),
        };
        (command, Author::Member)
    }

    /// Applies a change that root has requested. Returns the change for the store, or `None` if etcd refused it.
    fn change(&mut self, mut change: AuthCommand, release: Release) -> Option<AuthCommand> {
        match &mut change {
            AuthCommand::RoleGrantPermission { role, permission } => {
                let granted = permission.as_mut().filter(|it| it.is_valid() || !release.validates_permissions())?;
                let listed = self.permissions.get_mut(role)?;
                grant(listed, granted.clone());
                let same = listed.iter().filter(|it| (&it.key, &it.range_end) == (&granted.key, &granted.range_end));
                granted.allows = same.fold(granted.allows, |all, it| all.union(it.allows));
            }
            AuthCommand::RoleRevokePermission { role, key, range_end } => {
                self.permissions.get_mut(role)?.retain(|it| (&it.key, &it.range_end) != (&*key, &*range_end));
            }
            _ => {}
        }
        self.apply(Command::Auth(change.clone()));
        if let AuthCommand::RoleAdd(role) | AuthCommand::RoleDelete(role) = &change {
            if self.store.view().auth().role(role).is_some() {
                self.permissions.entry(role.clone()).or_default();
            } else {
                self.permissions.remove(role);
            }
        }
        Some(change)
    }

    fn apply(&mut self, command: Command) {
        let (applied, term) = self.store.applied();
        let index = applied.next();
        // These commands read no rows, so the rows that they write need not be kept.
        self.store.execute(
            &[entry(term, index, &Proposal::new(Provenance::Converted(index), command, Author::Member))],
            &MemRows::default(),
        );
    }
}

/// Grants a permission as etcd does. It looks only at the first permission with the same key: if that one has another
/// end, the new permission is added, even if its range is further down in the list.
fn grant(listed: &mut Vec<Permission>, granted: Permission) {
    match listed.iter_mut().find(|it| it.key == granted.key) {
        Some(first) if first.range_end == granted.range_end => first.allows = granted.allows,
        _ => listed.insert(listed.partition_point(|it| it.key <= granted.key), granted),
    }
}

/// Whether alarms and permissions allow `txn` for a version that does not look into nested txns or the options of puts.
fn passes_top_level_checks(view: &View, txn: &TxnRequest, author: &Author) -> bool {
    let checked = |ops: &[RequestOp]| {
        let checked = ops.iter().filter_map(|op| match op {
            RequestOp::Put(put) => Some(RequestOp::Put(PutRequest { prev_kv: false, lease: None, ..put.clone() })),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => Some(op.clone()),
            RequestOp::Txn(_) => None,
        });
        checked.collect()
    };
    let top =
        TxnRequest { compare: txn.compare.clone(), success: checked(&txn.success), failure: checked(&txn.failure) };
    let puts = top.success.iter().chain(&top.failure).any(|op| matches!(op, RequestOp::Put(_)));
    let is_stopped = view.is_alarmed(AlarmKind::Corrupt) || (puts && view.is_alarmed(AlarmKind::NoSpace));
    !is_stopped && view.authorize(author, &Need::Txn(&top)).is_ok()
}
