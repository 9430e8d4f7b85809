//! The flags that several commands share, with their behaviour.

pub(crate) mod condition;
pub(crate) mod seconds;
pub(crate) mod snapshot_keys;
pub(crate) mod stored;
pub(crate) mod values;
