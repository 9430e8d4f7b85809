//! The keys that all roles of a user permit together.

use core::cell::{Cell, OnceCell};

use super::spans::{self, Span, Spans};
use super::{Auth, Role, User};
use crate::Blob;
use crate::auth::ROOT;
use crate::request::KeyRange;

/// A request looks up this many keys without considering a merge.
const LOOKUPS_MIN: usize = 4;

/// The keys that a user may read, or those that it may write, for the checks of one request.
///
/// A lookup searches the roles one by one. Once the lookups have cost as much as merging the spans of all roles, they are
/// merged. The cost of a request is therefore about linear in its keys plus the user's permissions, and nothing is cached.
pub(super) struct Permitted<'a> {
    auth: &'a Auth,
    user: &'a User,
    spans_of: fn(&Role) -> &Spans,
    lookups: Cell<usize>,
    spans_per_role: OnceCell<usize>,
    merged: OnceCell<Spans>,
}

impl<'a> Permitted<'a> {
    pub(super) fn new(auth: &'a Auth, user: &'a User, spans_of: fn(&Role) -> &Spans) -> Self {
        Self { auth, user, spans_of, lookups: Cell::new(0), spans_per_role: OnceCell::new(), merged: OnceCell::new() }
    }

    /// Whether every key of `range` is permitted. See [`spans::cover`].
    pub(super) fn covers(&self, range: &KeyRange) -> bool {
        spans::cover(|key| self.around(key), range)
    }

    /// Whether every key of a sorted set is permitted. See [`spans::cover_keys`].
    pub(super) fn covers_keys(&self, first_key: impl Fn(&[u8]) -> Option<Blob>) -> bool {
        spans::cover_keys(|key| self.around(key), first_key)
    }

    /// Returns a permitted span that contains `key`.
    fn around(&self, key: &[u8]) -> Option<&Span> {
        let lookups = self.lookups.replace(self.lookups.get() + 1);
        let spans_per_role = || self.sets().map(Spans::len).sum::<usize>() / self.user.roles.len().max(1);
        if lookups < LOOKUPS_MIN || lookups < *self.spans_per_role.get_or_init(spans_per_role) {
            return self.sets().find_map(|set| set.around(key));
        }
        self.merged.get_or_init(|| Spans::merge(self.sets().flat_map(Spans::iter).cloned())).around(key)
    }

    fn sets(&self) -> impl Iterator<Item = &Spans> {
        // Skip the root role. It may not exist, and the caller has already allowed everything for its users.
        let names = self.user.roles.iter().filter(|name| *name != ROOT);
        names.filter_map(|name| self.auth.roles.get(name)).map(self.spans_of)
    }
}

#[cfg(test)]
mod tests {
    use core::sync::atomic::{AtomicUsize, Ordering};
    use std::{format, vec};

    use super::*;
    use crate::auth::{Allows, Permission};

    #[test]
    fn a_request_visits_each_of_many_roles_only_a_few_times() {
        const ROLES: usize = 200;
        static VISITS: AtomicUsize = AtomicUsize::new(0);
        let key = |number: usize| Blob::from(format!("k{number:04}").into_bytes());
        let (mut auth, mut user) = (Auth::default(), User::default());
        // The last role follows a gap.
        for number in (0..ROLES - 1).chain([ROLES]) {
            let permission = Permission { allows: Allows::Read, key: key(number), range_end: key(number + 1) };
            auth.restore_role(format!("r{number}"), vec![permission]);
            user.roles.insert(format!("r{number}"));
        }
        let reads = Permitted::new(&auth, &user, |role| {
            VISITS.fetch_add(1, Ordering::Relaxed);
            &role.reads
        });
        assert!(reads.covers(&KeyRange::Bounded { start: key(0), end: key(ROLES - 1) }));
        assert!(!reads.covers(&KeyRange::Bounded { start: key(0), end: key(ROLES + 1) }));
        for number in 0..ROLES + 2 {
            assert_eq!(reads.covers(&KeyRange::Key(key(number))), number < ROLES - 1 || number == ROLES, "{number}");
        }
        assert!(VISITS.load(Ordering::Relaxed) <= (LOOKUPS_MIN + 2) * ROLES, "{VISITS:?}");
    }
}
