//! Members that need entries which their log has evicted from memory.

use quorate_core::replica::io::Input;
use quorate_core::rng::Rng;

use super::steps::{ONE, TWO};
use crate::components::in_memory::fixtures::SECOND;
use crate::components::in_memory::replica::{APPLIES, Cluster, READS};
use crate::components::{Outcome, below};

const VALUE_BYTES: usize = 1_000;
/// A log has room for about ten puts.
const LOG_MEMORY_BYTES: u64 = 11 * VALUE_BYTES as u64;
/// The number of reads after which a member must have caught up.
const READS_MAX: usize = 20;

/// A follower and an applier catch up from the disk, although further entries are evicted during each read.
pub(super) fn catch_up(rng: &mut Rng) -> Outcome {
    // The leader reads for its follower, and the follower for its applier.
    for reader in [ONE, TWO] {
        let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
        cluster.step(reader, Input::LogMemoryChanged(LOG_MEMORY_BYTES));
        let backlog = 30 + below(rng, 30);
        if reader == ONE {
            cluster.leave_behind(TWO, backlog, VALUE_BYTES);
        } else {
            cluster[TWO].holds = APPLIES;
            cluster.submit_puts(backlog, VALUE_BYTES);
        }
        cluster[reader].holds = READS;
        cluster.release(reader);
        cluster.wait_for("a read of the log", |cluster| cluster[reader].count(READS) > 0)?;
        for _ in 0..READS_MAX {
            cluster.submit_puts(1 + below(rng, 4), VALUE_BYTES);
            cluster.release(reader);
        }
        let applied = cluster[TWO].replica.applied_index();
        same!("the follower's applied index while {reader:?} reads", applied, cluster.status(ONE).commit);
    }
    Ok(())
}
