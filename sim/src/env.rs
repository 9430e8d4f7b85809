//! The environment that all parts of a simulation share.

pub mod member;
pub mod timeline;
