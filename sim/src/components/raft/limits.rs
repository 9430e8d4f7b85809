//! The sizes at which a log is compacted or full, and at which a link is congested.

use quorate_core::LogIndex;
use quorate_core::entry::Payload;
use quorate_core::error::Error;
use quorate_core::raft::{Body, Config, Input};
use quorate_core::replica::PeerMessage;
use quorate_core::rng::Rng;

use super::solo::{BEATS, ENTRY_BYTES, Solo, TIMEOUT, between, disk, heartbeat, log, message, settings, voters};
use crate::components::Outcome;
use crate::components::replica::group::{APPLIES, Group, SYNCS, id, put};
use crate::plan::workload::caller::one_of;

/// The applied entries exceed a limit by a tenth, and are then cut back to it, as far as their effects are durable.
pub(super) fn compact(rng: &mut Rng) -> Outcome {
    let kept = one_of(rng, &[0, 3, 10, 20]);
    let (catchup_entries, catchup_bytes) = one_of(rng, &[(kept, 1 << 20), (1_000, kept * ENTRY_BYTES)]);
    let mut solo = Solo::start(Config { catchup_entries, catchup_bytes, ..settings(rng) }, log(voters(0..3), 0, 30));
    solo.hear(1, heartbeat(30));
    let (mut start, mut durable) = (0, 0);
    for index in 1..=30_u64 {
        durable = between(rng, durable.max(index.saturating_sub(6)), index);
        solo.step(Input::Applied { index: LogIndex(index), durable: LogIndex(durable) });
        let point = durable.min(index.saturating_sub(kept));
        let is_due = if catchup_entries == kept { point - start >= kept / 10 } else { index - start > kept * 11 / 10 };
        if is_due {
            start = point;
        }
        same!("the start at {index}, keeping {catchup_entries} or {catchup_bytes} B", solo.raft.log_start().0, start);
    }
    Ok(())
}

/// Writes a large value, and returns by how many bytes its entry counts as larger.
fn measure_overhead(group: &mut Group) -> Outcome<usize> {
    group.submit(0, put(16_000));
    match group.nodes[0].replica.raft().entry(group.status(0).last).map(|it| &it.payload) {
        Some(Payload::Command(command)) if command.len() > 16_000 => Ok(command.len() + 32 - 16_000),
        _ => Err("an idle leader does not append a put".into()),
    }
}

/// While 16 KiB of entries delay a heartbeat, replies to reads and every other heartbeat take the bulk stream.
pub(super) fn congest(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, TIMEOUT, rng, |_, _| {});
    let overhead = measure_overhead(&mut group)?;
    let reply = PeerMessage::ReadIndexReply { read: 1, boot_id: disk(2), index: None };
    for bytes in [16_384, 16_383] {
        group.nodes[1].is_isolated = true;
        group.submit(0, put(bytes - overhead));
        for beat in 0..6 {
            group.nodes[1].is_isolated = beat < 3;
            group.run(TIMEOUT / BEATS);
            if beat == 0 {
                // This starts another round, but the previous one is not overdue yet.
                group.receive(0, 2, PeerMessage::ReadIndex { read: 1, boot_id: disk(2) });
            }
            let leader = &group.nodes[0].replica;
            let round = leader.raft().next_heartbeat_round() - 1;
            let heartbeat = PeerMessage::Raft(message(0, 0, Body::Heartbeat { round, commit: LogIndex(0) }));
            // Only the answer to an even round shows that the entry was lost.
            let is_congested = bytes == 16_384 && ((1..=3).contains(&beat) || (beat == 4 && round.is_multiple_of(2)));
            let found =
                [(1, &reply), (1, &heartbeat), (2, &reply)].map(|(to, it)| leader.takes_bulk_stream(id(to), it));
            let expected = [is_congested, is_congested && round % 2 == 1, false];
            same!("the bulk stream at heartbeat {beat} behind {bytes} bytes", found, expected);
        }
    }
    Ok(())
}

/// A leader accepts writes until its uncommitted entries exceed 64 windows. Committed entries do not count.
pub(super) fn fill(rng: &mut Rng) -> Outcome {
    let window = between(rng, 300, 400);
    let mut group = Group::elect(2, TIMEOUT, rng, |_, it| it.raft.inflight_bytes_max = window);
    let fitting = usize::try_from(64 * window)? - measure_overhead(&mut group)?;
    group.nodes[0].holds = APPLIES;
    for (excess, refusal) in [(1, Some(Error::TooManyRequests)), (0, None)] {
        group.nodes[1].holds = SYNCS;
        same!("a put behind committed entries", group.submit(0, put(fitting + excess)), None);
        group.run(TIMEOUT / 100);
        same!("a put in a log that is {excess} bytes too long", group.submit(0, put(fitting)), refusal);
        group.resume(1);
    }
    Ok(())
}
