//! Draws the faults of the class `lossy-requests`.

use quorate_core::rng::Rng;

use super::{Setup, named_stream, pick};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::draw::one_of;
use crate::plan::schedule::{Fate, Fault, Topic};

/// The topics with few messages. A short fault would miss them, and a lasting one does not keep clients from their work.
const RARE_TOPICS: [Topic; 11] = [
    Topic::Publication,
    Topic::Alarms,
    Topic::Level,
    Topic::Hashes,
    Topic::Snapshots,
    Topic::Space,
    Topic::Handovers,
    Topic::Archive,
    Topic::Restore,
    Topic::Membership,
    Topic::Operator,
];

/// The topics that are hit only for a short time.
const BUSY_TOPICS: [Topic; 5] = [Topic::All, Topic::Writes, Topic::Reads, Topic::Leases, Topic::Votes];

/// Returns the faults of the class, with their times.
pub(super) fn draw(setup: &Setup) -> Vec<(Nanos, Fault)> {
    if !setup.classes.lossy_requests {
        return Vec::new();
    }
    let faults = lossy_requests(setup).into_iter().chain(stalled_handovers(setup));
    faults.map(|(at, fault)| (at / MICRO * MICRO, fault.in_micros())).collect()
}

fn lossy_requests(setup: &Setup) -> Vec<(Nanos, Fault)> {
    let (rng, end) = (&mut named_stream(setup.seed, "lossy-requests"), setup.calm_from());
    let delay = |rng: &mut Rng| one_of(rng, &[50 * MILLI, setup.knobs.election, 4 * SECOND]);
    let mut faults = Vec::new();
    // These faults last until the others end, so that nothing but a retry repairs the last failure.
    for topic in RARE_TOPICS {
        let fate = pick(rng, &[(2, Fate::Drop), (1, Fate::Duplicate), (1, Fate::Delay)]);
        // Late in the run, every attempt may fail.
        let (at, percent) = pick(rng, &[(2, (0, 30)), (1, (0, 60)), (1, (end / 3 * 2, 100))]);
        let fault = Fault::LossyRequests { topic, fate, percent, delay_max: delay(rng), span: end - at };
        faults.extend(rng.chance(1, 2).then_some((at, fault)));
    }
    let mut at = rng.below(8 * SECOND);
    while at < end {
        let topic = one_of(rng, &BUSY_TOPICS);
        let fate = one_of(rng, &[Fate::Drop, Fate::Refuse, Fate::Duplicate, Fate::Delay]);
        let span = (100 * MILLI + rng.below(2 * SECOND)).min(end - at);
        let percent = one_of(rng, &[10, 50]);
        faults.push((at, Fault::LossyRequests { topic, fate, percent, delay_max: delay(rng), span }));
        at += span + rng.below(8 * SECOND);
    }
    faults
}

/// Stalls a handover of the first leader, which has the most to propose, and some later ones.
fn stalled_handovers(setup: &Setup) -> Vec<(Nanos, Fault)> {
    let (rng, end) = (&mut named_stream(setup.seed, "stall-handovers"), setup.calm_from());
    let mut faults = Vec::new();
    if setup.machines() == 1 || rng.chance(1, 2) {
        return faults;
    }
    let mut at = if rng.chance(2, 3) { 0 } else { rng.below(end) };
    while at < end {
        // The members may need a second to start.
        let span = (SECOND + 3 * setup.knobs.election).min(end - at);
        faults.push((at, Fault::StallHandovers { span }));
        at += 2 * span + rng.below(8 * SECOND);
    }
    faults
}
