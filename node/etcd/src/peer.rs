//! The protocol between etcd's members, as far as a follower needs it. (etcd: rafthttp, and the other paths of the
//! peer URLs)
//!
//! This module encodes and decodes, and checks whether a cluster can be joined. [`crate::adapter`] decides what to send.

pub mod frames;
mod gate;
pub mod http;
mod message;
mod obstacle;
pub mod proposal;
mod question;
mod version;

pub use gate::{Decision, Gate};
pub use message::{ConfState, Kind, Message, Snapshot, SnapshotMetadata};
pub use obstacle::{Majority, Obstacle, Survey, VOTERS_MIN};
pub use question::{Answer, Question};
pub use version::{Program, Version};

#[cfg(test)]
mod tests;
