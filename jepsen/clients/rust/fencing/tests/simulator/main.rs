//! Tests the simulator's gRPC channel and its faults through the etcd-client crate, as another project would.

mod api;
mod faults;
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
