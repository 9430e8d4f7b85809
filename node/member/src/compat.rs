//! The types and methods of release 0.1.0 that cannot express an [`Operation`](quorate_core::operation::Operation).
//!
//! They never change. They are exported at their released paths, and convert to and from the current types in the `io`
//! modules, which the server uses. Those of the v3 API are in `service/compat.rs`, because its traits name them.

pub(crate) mod applier;
pub(crate) mod driver;
pub(crate) mod v2;

/// Calls `run` with the current form of `effects`.
fn with_current<Released: Default + From<Current>, Current: From<Released>, R>(
    effects: &mut Released,
    run: impl FnOnce(&mut Current) -> R,
) -> R {
    let mut current = std::mem::take(effects).into();
    let result = run(&mut current);
    *effects = current.into();
    result
}
