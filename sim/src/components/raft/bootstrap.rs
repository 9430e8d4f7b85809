//! The decision of an empty or restored member whether its cluster is new.

use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::entry::RecoveryState::{Bootstrapping, Normal, Recovering};
use quorate_core::raft::{Body, Message, Output, restored};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, Term};

use self::Peer::{Awaiting, Empty, Foreign, KnowsEarlierDisk, OtherBackup, SameBackup, Silent, Started, Wiped};
use super::solo::{BEATS, Solo, id, settings};
use crate::components::in_memory::fixtures::recovered;
use crate::components::{Outcome, below};
use crate::plan::draw::one_of;

/// The situation of another initial member.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Peer {
    Silent,
    Empty,
    Wiped,
    SameBackup,
    OtherBackup,
    /// It has bootstrapped together with the asker.
    Started,
    /// It has entries, and names the asker by its placeholder.
    Awaiting,
    KnowsEarlierDisk,
    /// It belongs to an unrelated cluster with the same IDs.
    Foreign,
}

/// Starts member 0, which names the initial members by these incarnations.
fn start(names: &[Incarnation], is_restored: bool, majority: bool, rng: &mut Rng) -> Solo {
    let mut log = recovered(id(0), names[0], (0..).map(id).zip(names.iter().copied()).collect(), Bootstrapping);
    if is_restored {
        (log.start_index, log.start_term) = RESTORED_LOG_START;
        (log.hard_state.commit, log.hard_state.term) = RESTORED_LOG_START;
    }
    let mut solo = Solo::start(settings(rng), log);
    if majority {
        solo.begin_with_majority();
    }
    solo
}

/// An empty or restored member starts, waits or recovers as a model predicts, for a random combination of answers.
pub(super) fn decide(rng: &mut Rng) -> Outcome {
    let (size, is_restored, majority) = (2 + below(rng, 4), rng.chance(1, 2), rng.chance(1, 2));
    let (alike, digest) = (if is_restored { SameBackup } else { Empty }, rng.below(1 << 32));
    let rare = one_of(rng, &[Empty, SameBackup, OtherBackup, Awaiting, KnowsEarlierDisk, Foreign]);
    let peers: Vec<_> = (1..size).map(|_| one_of(rng, &[alike, alike, Silent, Wiped, Started, rare])).collect();
    let [backup, other] = [digest, digest ^ 256].map(restored::placeholder);
    let disk = |backup, number: u32| restored::incarnation(backup, 1_000 + number);
    let (own, mut names) = (disk(backup, 0), vec![if is_restored { backup } else { Incarnation(0) }; size]);
    names[0] = own;
    let mut solo = start(&names, is_restored, majority, rng);

    let count = |kinds: &[Peer]| peers.iter().filter(|it| kinds.contains(it)).count();
    let (agreeing, is_late) = (1 + count(&[alike, Started, Awaiting]), count(&[Awaiting]) > 0);
    let missing = size - agreeing - count(&[Wiped]);
    let is_vetoed =
        if is_restored { count(&[KnowsEarlierDisk]) > 0 } else { count(&[Wiped]) > 0 && count(&[Started]) == 0 };
    let may_start = (2 * agreeing > size || is_late) && !is_vetoed;
    for heartbeat in 0..12 {
        for query in std::mem::take(&mut solo.out) {
            let Output::Send { to, message: Message { body: Body::BootstrapQuery, .. } } = query else { continue };
            let from = usize::try_from(to.0)? - 1;
            let (recovery_state, origin, name) = match peers[from - 1] {
                Silent => continue,
                Empty => (Bootstrapping, other, Incarnation(0)),
                Wiped => (Recovering, other, Incarnation(0)),
                SameBackup => (Bootstrapping, backup, backup),
                OtherBackup => (Bootstrapping, other, other),
                Started => (Normal, backup, own),
                Awaiting => (Normal, backup, backup),
                // One of the two disks may have been replaced since the restore.
                KnowsEarlierDisk if digest % 2 == 0 => (Normal, backup, disk(other, 9)),
                KnowsEarlierDisk => (Normal, other, disk(backup, 9)),
                Foreign => (Normal, other, disk(other, 9)),
            };
            let body = Body::BootstrapReply { to: own, recovery_state, is_bootstrap_peer: name == own };
            // The term of this reply carries the sender's name for the asker.
            let (term, incarnation) = (Term(name.0 >> 2), disk(origin, from.try_into()?));
            let reply = Message { term, incarnation, is_normal: recovery_state == Normal, body };
            solo.receive(from, reply);
        }
        let state = if !is_restored && count(&[Silent, Empty, Wiped, Started]) < peers.len() {
            Recovering
        } else if may_start && (missing == 0 || (heartbeat >= 2 * BEATS && (is_restored || majority))) {
            Normal
        } else {
            Bootstrapping
        };
        let waits = state == Bootstrapping;
        let found = (solo.status().recovery_state, solo.missing_initial_members().len(), solo.waits_after_restore());
        let expected = (state, if waits { missing } else { 0 }, waits && is_restored);
        same!("{alike:?} among {peers:?} at heartbeat {heartbeat}", found, expected);
        if !waits {
            let name = if is_restored && is_late { backup } else { own };
            same!("the own name of {alike:?} among {peers:?}", solo.status().config.voters[&id(0)], name);
            break;
        }
        solo.wake();
    }
    Ok(())
}
