//! The bytes of the write-ahead log, and the diagnosis of each kind of damage.

use quorate_core::LogIndex;
use quorate_core::entry::{Payload, Record, Recovered};
use quorate_core::format::codec;
use quorate_core::format::crc32c::Crc32c;
use quorate_core::format::wal::{Checkpoint, Damage, LogContents, Recovery, SalvagedLog, Segment, VERSION};
use quorate_core::rng::Rng;

use super::log_model::{self, configs_since, last_index};
use crate::components::{Outcome, below};
use crate::plan::draw::one_of;

fn checkpoint(log: &Recovered) -> Checkpoint {
    let Recovered { identity, hard_state, start_index, start_term, config, generation, .. } = log.clone();
    Checkpoint { identity, hard_state, start_index, start_term, config, generation, last_index: last_index(log) }
}

fn read(segments: &[(u64, &[u8])]) -> Result<LogContents, Damage> {
    let mut recovery = Recovery::new();
    for (at, (sequence, bytes)) in segments.iter().enumerate() {
        recovery.segment(*sequence, bytes, at + 1 == segments.len())?;
    }
    recovery.finish()
}

fn crc(parts: &[&[u8]]) -> [u8; 4] {
    let mut crc = Crc32c::default();
    crc.update(&parts.concat());
    crc.finalize().to_le_bytes()
}

/// Checks that a segment has the documented layout, which other releases must be able to read. A bad frame is damage if
/// a later frame was written after its sync, and otherwise a torn tail.
pub(super) fn frames(rng: &mut Rng) -> Outcome {
    let (mut log, segment) = (log_model::empty(rng), 1 + rng.below(1 << 40));
    let (mut encoder, mut file) = Segment::begin(segment, 0, &checkpoint(&log));
    let header_crc = crc(&[&file[8..12], &file[16..32], &codec::encode(&checkpoint(&log))]);
    same!("the header's checksum", &file[12..16], &header_crc);
    let (first, mut frames) = (encoder.end(), Vec::new());
    let (mut synced, mut proven) = (first, first);
    for _ in 0..8 {
        let (offset, earlier) = (encoder.end(), below(rng, 8));
        let (mut buffer, mut expected) = (vec![1; earlier], Vec::new());
        let record = rng.chance(2, 3).then(|| log_model::extend(&mut log, 20, rng));
        match &record {
            Some(record) => encoder.frame(record, &mut buffer),
            None => encoder.mark(&mut buffer),
        }
        if record.is_some() || synced > proven {
            let payload = record.as_ref().map(codec::encode).unwrap_or_default();
            let fields = [u32::try_from(payload.len())?.to_le_bytes(), synced.to_le_bytes(), crc(&[&payload])].concat();
            let frame_crc = crc(&[&segment.to_le_bytes(), &header_crc, &offset.to_le_bytes(), &fields]);
            expected = [&fields[..], &frame_crc[..], &payload[..]].concat();
            frames.push((offset, expected.len(), proven));
            expected.resize(expected.len().next_multiple_of(8), 0);
            proven = synced;
        }
        same!("the frame of {record:?}", &buffer[earlier..], &expected[..]);
        file.extend(expected);
        if rng.chance(1, 3) {
            encoder.synced();
            synced = encoder.end();
        }
    }
    for (offset, len, proven_before) in frames {
        let mut file = file.clone();
        file[offset as usize + below(rng, len)] ^= 1 << rng.below(8);
        let expected =
            if proven > offset { Err(Damage::Record { segment, offset }) } else { Ok((offset, proven_before)) };
        same!("a log with a bad frame", read(&[(segment, &file)]).map(|it| (it.end, it.proven)), expected);
    }

    let (next, end) = (segment + one_of(rng, &[1, 1, 2]), encoder.end());
    let previous_end = one_of(rng, &[end - 8, end, end + 8]);
    let expected = if previous_end > end {
        Some(Damage::Record { segment, offset: end })
    } else {
        ((next, previous_end) != (segment + 1, end)).then_some(Damage::Discontinuous { segment: next })
    };
    let (_, successor) = Segment::begin(next, previous_end, &checkpoint(&log));
    same!("the error of two segments", read(&[(segment, &file), (next, &successor)]).err(), expected);
    same!("a renamed segment", read(&[(next, &file)]), Err(Damage::Header { segment: next }));
    same!("a short header", read(&[(segment, &file[..first as usize - 1])]), Err(Damage::Header { segment }));
    file[8] += 1;
    same!("a newer header", read(&[(segment, &file[..32])]), Err(Damage::Newer { segment, version: VERSION + 1 }));
    Ok(())
}

/// Damages older segments. The salvaged identity must be right, and so must the configurations unless they may have
/// been in an unreadable, truncated or missing segment.
pub(super) fn salvage(rng: &mut Rng) -> Outcome {
    let (mut log, mut files, mut unreadable) = (log_model::empty(rng), Vec::new(), LogIndex(0));
    let mut previous_end = 0;
    for (sequence, is_older) in (1..).zip([true, true, false]) {
        let (mut encoder, mut file) = Segment::begin(sequence, previous_end, &checkpoint(&log));
        for _ in 0..rng.below(10) {
            let (offset, record) = (file.len(), log_model::extend(&mut log, 8, rng));
            encoder.frame(&record, &mut file);
            // The next checkpoint repeats these records.
            let is_repeated = matches!(record, Record::Identity(_) | Record::HardState(_) | Record::Compact { .. });
            file[offset] ^= u8::from(is_older && is_repeated && rng.chance(1, 2));
        }
        previous_end = encoder.end();
        if is_older && rng.chance(1, 3) {
            unreadable = unreadable.max(last_index(&log));
            match rng.below(3) {
                0 => file[0] = 0,
                1 => file.truncate(below(rng, file.len())),
                _ => continue,
            }
        }
        files.push((sequence, file));
    }
    let salvaged = SalvagedLog::of(files).ok_or("nothing is salvaged")?;
    same!("the salvaged identity", &salvaged.identity, &log.identity);
    let commit = log.hard_state.commit;
    if let Some(configs) = salvaged.active_configs() {
        same!("the salvaged configurations", configs.collect::<Vec<_>>(), configs_since(&log, commit));
    } else {
        let committed = log.entries.iter().rfind(|it| it.index <= commit && matches!(it.payload, Payload::Config(_)));
        let may_be_lost = committed.map_or(log.start_index < unreadable, |entry| entry.index <= unreadable);
        require!(may_be_lost, "no configuration is salvaged, although all entries after {unreadable} are readable");
    }
    Ok(())
}
