//! The decision of an empty or restored member whether its cluster is new.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::entry::RecoveryState::{Bootstrapping, Normal, Recovering};
use quorate_core::raft::{Body, Message, restored};
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, Instant, Term};

use self::Peer::{Awaiting, Empty, Foreign, KnowsEarlierDisk, OtherBackup, SameBackup, Silent, Started, Wiped};
use super::group::{Group, body, config, empty_log, id};
use super::{NANO, SECOND};
use crate::components::{Outcome, below};
use crate::plan::workload::caller::one_of;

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

/// Starts member 0 alone. It names the initial members by these incarnations.
fn start(names: &[Incarnation], is_restored: bool, majority: bool, election: Duration, rng: &mut Rng) -> Group {
    let (mut log, mut group) = (empty_log(0, names, Bootstrapping), Group::default());
    if is_restored {
        (log.start_index, log.start_term) = RESTORED_LOG_START;
        (log.hard_state.commit, log.hard_state.term) = RESTORED_LOG_START;
    }
    let applied = log.start_index;
    let replica = Replica::new(config(election, rng), log, applied, &[], Arc::default(), Instant(0));
    group.add(if majority { replica.beginning_with_majority() } else { replica });
    group.nodes[0].holds = |it| body(it) == Some(&Body::BootstrapQuery) || matches!(it, Output::Apply { .. });
    group.run(Duration::ZERO);
    group
}

/// A sole initial member listens for peers first, and starts again if it was suspended.
pub(super) fn listen(rng: &mut Rng) -> Outcome {
    for contact in [Input::Wake, Input::PeerConnected { from: id(1) }, Input::EtcdFound] {
        let (election, is_restored) = (one_of(rng, &[SECOND / 2, 2 * SECOND]), rng.chance(1, 2));
        let mut group = start(&[Incarnation(rng.next_u64() >> 1)], is_restored, false, election, rng);
        let (period, tolerated) = (election.max(SECOND) * 3 / 5, SECOND / 4);
        let pause = one_of(rng, &[Duration::ZERO, tolerated, tolerated + NANO, 2 * period]);
        group.now = Instant(0) + pause;
        group.run(if pause > tolerated { period } else { period - pause } - NANO);
        same!("the state after a pause of {pause:?}", group.status(0).recovery_state, Bootstrapping);
        group.step(0, contact.clone());
        group.run(NANO);
        let outcome = if is_restored { Bootstrapping } else { Recovering };
        let outcome = if contact == Input::Wake { Normal } else { outcome };
        same!("the state after {contact:?}", group.status(0).recovery_state, outcome);
    }
    Ok(())
}

/// Checks the decision, and its time, for a random combination of answers.
pub(super) fn decide(rng: &mut Rng) -> Outcome {
    let (size, is_restored, majority) = (2 + below(rng, 4), rng.chance(1, 2), rng.chance(1, 2));
    let (alike, digest) = (if is_restored { SameBackup } else { Empty }, rng.below(1 << 32));
    let rare = one_of(rng, &[Empty, SameBackup, OtherBackup, Awaiting, KnowsEarlierDisk, Foreign]);
    let peers: Vec<_> = (1..size).map(|_| one_of(rng, &[alike, alike, Silent, Wiped, Started, rare])).collect();
    let [backup, other] = [digest, digest ^ 256].map(restored::placeholder);
    let disk = |backup, number: u32| restored::incarnation(backup, 1_000 + number);
    let (own, mut names) = (disk(backup, 0), vec![if is_restored { backup } else { Incarnation(0) }; size]);
    names[0] = own;
    let mut group = start(&names, is_restored, majority, SECOND, rng);

    let count = |kinds: &[Peer]| peers.iter().filter(|it| kinds.contains(it)).count();
    let (agreeing, is_late) = (1 + count(&[alike, Started, Awaiting]), count(&[Awaiting]) > 0);
    let missing = size - agreeing - count(&[Wiped]);
    let is_vetoed =
        if is_restored { count(&[KnowsEarlierDisk]) > 0 } else { count(&[Wiped]) > 0 && count(&[Started]) == 0 };
    let may_start = (2 * agreeing > size || is_late) && !is_vetoed;
    for heartbeat in 0..12 {
        for query in std::mem::take(&mut group.nodes[0].held) {
            let Output::Send { to, .. } = query else { continue };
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
            group.receive(0, from, PeerMessage::Raft(reply));
        }
        let state = if !is_restored && count(&[Silent, Empty, Wiped, Started]) < peers.len() {
            Recovering
        } else if may_start && (missing == 0 || (heartbeat >= 10 && (is_restored || majority))) {
            Normal
        } else {
            Bootstrapping
        };
        let (raft, waits) = (group.nodes[0].replica.raft(), state == Bootstrapping);
        let found = (raft.status().recovery_state, raft.missing_initial_members().len(), raft.waits_after_restore());
        let expected = (state, if waits { missing } else { 0 }, waits && is_restored);
        same!("{alike:?} among {peers:?} at heartbeat {heartbeat}", found, expected);
        if !waits {
            let name = if is_restored && is_late { backup } else { own };
            same!("the own name of {alike:?} among {peers:?}", raft.status().config.voters[&id(0)], name);
            break;
        }
        group.run(SECOND / 5);
    }
    Ok(())
}
