//! Remembers the merged permissions of users with many roles, so that their requests do not search each role.

use alloc::boxed::Box;
use alloc::string::String;

use once_cell::race::OnceBox;

use super::permitted::Merge;

/// The most users whose permissions are remembered.
const USERS_MAX: usize = 32;

/// The permissions of the first users that were checked since the last change to users or roles.
#[derive(Debug, Default)]
pub(super) struct MergedUsers([OnceBox<MergedUser>; USERS_MAX]);

/// The keys that all roles of one user permit together.
#[derive(Debug, Default)]
pub(super) struct MergedUser {
    name: String,
    pub(super) reads: Merge,
    pub(super) writes: Merge,
}

/// A clone is empty, because users and roles are cloned in order to change them.
impl Clone for MergedUsers {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl MergedUsers {
    /// Returns the entry of the user `name`, or `None` if other users have taken all entries.
    pub(super) fn entry(&self, name: &str) -> Option<&MergedUser> {
        let new = || Box::new(MergedUser { name: name.into(), ..MergedUser::default() });
        self.0.iter().map(|entry| entry.get_or_init(new)).find(|user| user.name == name)
    }
}
