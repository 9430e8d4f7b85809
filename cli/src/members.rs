//! Finds, chooses and examines the members behind a command's endpoints.

pub(crate) mod examine;
pub(crate) mod flags;
pub(crate) mod member_name;
pub(crate) mod one_member;
pub(crate) mod setup;
