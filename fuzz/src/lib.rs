//! The fuzz targets, as plain functions that take bytes and panic on a failure.
//!
//! `core/tests/fuzz_corpus.rs` includes this file. It runs each function on its committed corpus (`corpus/<target>/`)
//! and on small mutations of it, so that the fuzzer's findings become regression tests.

use core::time::Duration;

use bytes::Bytes;
use quorate_core::entry::{Configuration, Entry, HardState, Identity, Payload, Record, Recovered, RecoveryState};
use quorate_core::format::codec;
use quorate_core::format::wal::{Checkpoint, Damage, LogContents, Recovery, SalvagedLog, Segment};
use quorate_core::operation::Proposal;
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{self, PeerMessage, Replica};
use quorate_core::{BootId, ClusterId, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, Term, raft};

/// Treats `bytes` as a segment file, which must be read or reported as damaged.
pub fn wal(bytes: &[u8]) {
    let mut recovery = Recovery::new();
    if recovery.segment(1, bytes, true).is_ok() {
        let found = recovery.finish();
        assert!(!matches!(found, Err(Damage::Empty)), "a segment was read");
        if let Ok(found) = found {
            assert!(found.proven <= found.end && found.end as usize <= bytes.len());
        }
    }
    let _ = SalvagedLog::of([(1, bytes.to_vec())]);
}

/// Writes records to a segment and damages it. The first six bytes choose the damage, and the rest encode the records.
/// An undamaged log must read back as written. A damaged log must read back as a prefix, or be reported as damaged.
pub fn records(bytes: &[u8]) {
    let (damage, records) = bytes.split_at(bytes.len().min(6));
    let Ok(records) = codec::decode_copying::<Vec<Record>>(records) else { return };
    let identity = Identity {
        cluster: ClusterId(1),
        member: NodeId(1),
        incarnation: Incarnation(1),
        recovery_state: RecoveryState::Normal,
    };
    let mut checkpoint = Checkpoint::new(identity, HardState::default(), Configuration::default());
    let (mut segment, mut file) = Segment::begin(1, 0, &checkpoint);
    let mut states = vec![checkpoint.clone()];
    let mut sensible = true;
    for record in &records {
        segment.frame(record, &mut file);
        if record_is_synced(record) {
            segment.synced();
        }
        sensible &= checkpoint.apply(record).is_ok();
        if sensible {
            states.push(checkpoint.clone());
        }
    }
    match read(&file) {
        Ok(found) => assert!(sensible && found.checkpoint == checkpoint && found.end as usize == file.len()),
        Err(error) => assert!(!sensible && matches!(error, Damage::Impossible { .. }), "{error}"),
    }

    let [kind, value, at @ ..] = damage else { return };
    let Some(at) = at.iter().fold(0_usize, |at, byte| at << 8 | usize::from(*byte)).checked_rem(file.len()) else {
        return;
    };
    match kind % 3 {
        0 => file.truncate(at),
        1 => file[at] ^= value,
        _ => file[at..].iter_mut().take(4096).for_each(|byte| *byte = *value),
    }
    if let Ok(found) = read(&file) {
        assert!(states.contains(&found.checkpoint), "not a prefix of what was written");
    }
}

/// Some records are followed by a sync, so that tails and damage both occur.
fn record_is_synced(record: &Record) -> bool {
    matches!(record, Record::HardState(_) | Record::Compact { .. })
}

fn read(file: &[u8]) -> Result<LogContents, Damage> {
    let mut recovery = Recovery::new();
    recovery.segment(1, file, true)?;
    recovery.finish()
}

/// Treats `bytes` as a frame from a peer. It must be rejected, or decode to a message that survives a round trip.
pub fn peer(bytes: &[u8]) {
    if let Ok(message) = codec::decode::<PeerMessage>(Bytes::copy_from_slice(bytes)) {
        assert_eq!(codec::decode_copying::<PeerMessage>(&codec::encode(&message)).as_ref(), Ok(&message));
    }
}

/// Treats `bytes` as a command from the log. It must be rejected, or decode to a command that survives a round trip.
pub fn command(bytes: &[u8]) {
    if let Ok(command) = codec::decode::<Proposal>(Bytes::copy_from_slice(bytes)) {
        assert_eq!(codec::decode_copying::<Proposal>(&codec::encode(&command)).as_ref(), Ok(&command));
    }
}

/// Treats `bytes` as peer messages and clock ticks for one member. The member may accept or ignore the messages, but
/// must not panic.
///
/// A byte precedes each message. Its bit 7 lets time pass, and bits 0 and 1 choose the sender. With bit 6, the sender also
/// asks for the feature level in bits 2 to 5.
pub fn member(bytes: &[u8]) {
    let Ok(events) = codec::decode_copying::<Vec<(u8, PeerMessage)>>(bytes) else { return };
    let mut member = a_member();
    let (mut now, mut out) = (Instant(0), Vec::new());
    for (kind, message) in events {
        if kind & 0x80 != 0 {
            now = member.deadline().min(now + Duration::from_secs(60));
            member.handle(now, Input::Wake, &mut out);
        }
        let from = NodeId(u64::from(kind % 4) + 1);
        if from != NodeId(1) {
            member.handle(now, Input::Receive { from, message }, &mut out);
            if kind & 0x40 != 0 {
                let message = PeerMessage::WantLevel(FeatureLevel(u32::from((kind >> 2) & 0xf)));
                member.handle(now, Input::Receive { from, message }, &mut out);
            }
        }
        let persisted = out.iter().filter_map(|output| match output {
            Output::Persist { write, .. } => Some(*write),
            _ => None,
        });
        if let Some(write) = persisted.last() {
            member.handle(now, Input::Persisted { write }, &mut Vec::new());
        }
        out.clear();
    }
}

fn a_member() -> Replica {
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect();
    let entries =
        (1..=5).map(|index| Entry { term: Term(1), index: LogIndex(index), payload: Payload::Empty }).collect();
    let recovered = Recovered {
        identity: Identity {
            cluster: ClusterId(1),
            member: NodeId(1),
            incarnation: Incarnation(1),
            recovery_state: RecoveryState::Normal,
        },
        hard_state: HardState { term: Term(1), vote: Some(NodeId(2)), commit: LogIndex(3) },
        start_index: LogIndex(0),
        start_term: Term(0),
        config: Configuration { voters, ..Configuration::default() },
        entries,
        generation: Generation(0),
    };
    let raft = raft::Config {
        append_bytes_max: 1000,
        inflight_messages_max: 4,
        inflight_bytes_max: 10_000,
        catchup_entries: 2,
        catchup_bytes: 10_000,
        ..raft::Config::new(0)
    };
    let config = replica::Config { apply_lag_max: 100, held_max: 10, ..replica::Config::new(raft, BootId(9)) };
    Replica::new(config, recovered, LogIndex(3), &[], std::sync::Arc::default(), Instant(0))
}
