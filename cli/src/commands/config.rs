//! `config`: the settings of the members.

pub(super) mod set;
pub(super) mod show;
