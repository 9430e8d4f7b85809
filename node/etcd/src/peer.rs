//! The protocol between etcd's members, as far as a follower needs it. (etcd: rafthttp, and the other paths of the
//! peer URLs)
//!
//! This module encodes and decodes messages, and checks whether a cluster can be joined. [`crate::adapter`] decides
//! what to send.

mod conversion_wait;
pub mod frames;
pub mod http;
mod obstacle;
pub mod proposal;
mod question;

pub use crate::raftpb::{ConfState, Kind, Message, Snapshot, SnapshotMetadata};
pub use crate::version::{Program, Version};
pub use conversion_wait::{ConversionWait, Decision};
pub use obstacle::{Majority, Obstacle, Survey, VOTERS_MIN};
pub use question::{Answer, Question};

#[cfg(test)]
mod tests;
