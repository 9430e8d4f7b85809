//! The keys that all roles of a user permit together.

use alloc::boxed::Box;
use core::sync::atomic::{AtomicUsize, Ordering};

use once_cell::race::OnceBox;

use super::spans::{self, Span, Spans};
use super::{Auth, Role, User};
use crate::Blob;
use crate::auth::ROOT;
use crate::request::KeyRange;

/// This many keys are looked up without considering a merge.
const LOOKUPS_MIN: usize = 4;
/// A merge of more spans than this lasts only for one request. All remembered merges therefore take at most 16 MiB.
const REMEMBERED_SPANS_MAX: usize = 4096;

/// The keys that a user may read, or those that it may write, for the checks of one request.
///
/// A lookup searches the roles one by one. Once the lookups have cost as much as merging the spans of all roles, they are
/// merged. The cost of a request is therefore at most about linear in its keys plus the user's permissions.
pub(super) struct Permitted<'a> {
    auth: &'a Auth,
    user: &'a User,
    spans_of: fn(&Role) -> &Spans,
    /// The merge that all requests of this user share, if the user is [remembered](super::merged).
    shared: Option<&'a Merge>,
    own: Merge,
}

/// The merged spans of a user's roles, or the progress towards them.
#[derive(Debug, Default)]
pub(super) struct Merge {
    lookups: AtomicUsize,
    /// The number of spans in all of the user's roles.
    count: OnceBox<usize>,
    spans: OnceBox<Spans>,
}

impl<'a> Permitted<'a> {
    pub(super) fn new(
        auth: &'a Auth,
        user: &'a User,
        spans_of: fn(&Role) -> &Spans,
        shared: Option<&'a Merge>,
    ) -> Self {
        Self { auth, user, spans_of, shared, own: Merge::default() }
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
        let count = |merge: &Merge| *merge.count.get_or_init(|| Box::new(self.sets().map(Spans::len).sum()));
        let merge = self.shared.filter(|shared| count(shared) <= REMEMBERED_SPANS_MAX).unwrap_or(&self.own);
        let lookups = merge.lookups.fetch_add(1, Ordering::Relaxed);
        if lookups < LOOKUPS_MIN || lookups < count(merge) / self.user.roles.len().max(1) {
            return self.sets().find_map(|set| set.around(key));
        }
        merge.spans.get_or_init(|| Box::new(Spans::merge(self.sets().flat_map(Spans::iter).cloned()))).around(key)
    }

    fn sets(&self) -> impl Iterator<Item = &Spans> {
        // Skip the root role. It may not exist, and the caller has already allowed everything for its users.
        let names = self.user.roles.iter().filter(|name| *name != ROOT);
        names.filter_map(|name| self.auth.roles.get(name)).map(self.spans_of)
    }
}

#[cfg(test)]
mod tests {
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
        let counted: fn(&Role) -> &Spans = |role| {
            VISITS.fetch_add(1, Ordering::Relaxed);
            &role.reads
        };
        let reads = Permitted::new(&auth, &user, counted, None);
        assert!(reads.covers(&KeyRange::Bounded { start: key(0), end: key(ROLES - 1) }));
        assert!(!reads.covers(&KeyRange::Bounded { start: key(0), end: key(ROLES + 1) }));
        for number in 0..ROLES + 2 {
            assert_eq!(reads.covers(&KeyRange::Key(key(number))), number < ROLES - 1 || number == ROLES, "{number}");
        }
        let visits = VISITS.swap(0, Ordering::Relaxed);
        assert!(visits <= (LOOKUPS_MIN + 2) * ROLES, "{visits}");

        // With a shared merge, the same bound holds for many requests together.
        let shared = Merge::default();
        for number in 0..ROLES + 2 {
            let reads = Permitted::new(&auth, &user, counted, Some(&shared));
            assert_eq!(reads.covers(&KeyRange::Key(key(number))), number < ROLES - 1 || number == ROLES, "{number}");
        }
        assert!(VISITS.load(Ordering::Relaxed) <= (LOOKUPS_MIN + 2) * ROLES, "{VISITS:?}");
    }
}
