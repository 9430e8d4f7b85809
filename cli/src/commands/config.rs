//! The commands about the members' settings.

pub(super) mod set;
