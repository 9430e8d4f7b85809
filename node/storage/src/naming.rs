//! Gives a restored or converted state the generation of its new incarnation.

use std::{fs, io};

use quorate_core::raft::restored;
use quorate_core::{ClusterId, Generation, Incarnation};

use crate::datadir::DataDir;
use crate::file_disk::sync_dir;

/// The generation of a restored state until its digest, and therefore its incarnation, is known.
pub(crate) const UNNAMED: Generation = Generation(0);

/// Moves the state in [`UNNAMED`] to the first generation of a new incarnation. Returns that incarnation, and the
/// placeholder for the other members that are restored from a state with this `digest`.
pub(crate) fn name_state(
    data_dir: &DataDir,
    cluster: ClusterId,
    digest: u64,
) -> io::Result<(Incarnation, Incarnation)> {
    let placeholder = restored::placeholder(cluster.0 ^ digest);
    let incarnation = restored::incarnation(placeholder, getrandom::u32()?);
    let kv = data_dir.kv();
    fs::rename(kv.join(UNNAMED.to_string()), kv.join(Generation::first(incarnation).to_string()))?;
    sync_dir(&kv)?;
    Ok((incarnation, placeholder))
}
