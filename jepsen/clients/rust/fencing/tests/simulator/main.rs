//! Tests the simulator's gRPC channel and its faults through the etcd-client crate, as another project would.

mod api;
mod faults;
mod hits;
mod processes;
mod reports;

use std::time::Duration;

use etcd_client::{Channel, Client};
use quorate_sim::{Chaos, cluster};

const SECOND: Duration = Duration::from_secs(1);

async fn connect(channel: cluster::Channel) -> Client {
    Client::from_channel(Channel::Custom(channel), None).await.unwrap()
}

/// Returns the settings for short runs with one copy.
fn short() -> Chaos {
    Chaos::new().copies(1).duration(5 * SECOND).recovery(SECOND).report_directory(env!("CARGO_TARGET_TMPDIR"))
}

/// Returns the settings for one short run without faults of its own.
fn quiet() -> Chaos {
    short().seeds(0..1).faults(&[])
}

/// A guard that panics if it is dropped before it is committed.
struct Batch(bool);

impl Drop for Batch {
    fn drop(&mut self) {
        assert!(self.0, "a batch was not committed");
    }
}
