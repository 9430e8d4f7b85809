//! What a starting member accepts from its disks, its peers and its clients, and when it serves.

use quorate_api::quorate::peer::v1::message::Message;
use quorate_core::auth::{AuthCommand, Author, Sessions};
use quorate_core::command::Command;
use quorate_core::entry::{Entry, RecoveryState};
use quorate_core::rng::Rng;
use quorate_core::{Generation, Incarnation, Instant, LogIndex, NodeId, Term};
use quorate_member::applier::Input;
use quorate_member::boot::{Conflict, Inventory, Stamp};
use quorate_member::driver::Driver;
use quorate_member::peer::Identity;

use super::boot::Case;
use super::log_model;
use super::{OWN, proposal};
use crate::components::{Outcome, below};
use crate::plan::addresses::CLUSTER;
use crate::plan::workload::caller::one_of;

/// The logins in the log of a starting member open no sessions, but those that a leader puts in their place do.
pub(super) fn sessions(rng: &mut Rng) -> Outcome {
    let (mut case, root) = (Case::new(rng), || "root".to_owned());
    let auth = |index, command| proposal(index, Author::Member, Command::Auth(command));
    case.applied = vec![
        auth(1, AuthCommand::UserAdd { name: root(), password: Some("hash".into()), no_password: false }),
        auth(2, AuthCommand::RoleAdd(root())),
        auth(3, AuthCommand::UserGrantRole { name: root(), role: root() }),
        auth(4, AuthCommand::Enable),
    ];
    case.log.entries = case.applied.clone();
    let revision = case.start(&mut drop)??.applier.published().view.auth().revision();
    let login = |index| auth(index, AuthCommand::OpenSession { name: root(), revision, secret: "secret".into() });
    case.log.entries.extend((5..9).map(login));
    let replaced = 5 + rng.below(5);
    case.log.hard_state.commit = LogIndex(replaced - 1 - rng.below(3));
    let mut applier = case.start(&mut drop)??.applier;
    let entries: Vec<_> = (5..11).map(|at| Entry { term: Term(1 + u64::from(at >= replaced)), ..login(at) }).collect();
    for batch in entries.chunks(1 + below(rng, 3)) {
        applier.run_turn(Instant(0), &mut [Input::Apply(batch.to_vec())].into(), &mut Default::default())?;
    }
    let published = applier.published();
    for Entry { index, .. } in entries {
        let user =
            published.sessions.lock().expect("no holder panics").user(Instant(0), &Sessions::token("secret", index));
        same!("the user of login {index}, with new entries from {replaced}", user, (index.0 >= replaced).then(root));
    }
    Ok(())
}

/// A log must be refused if the stamp or the state is of another disk, or is ahead of it.
pub(super) fn stamp(rng: &mut Rng) -> Outcome {
    let (mut log, last) = (log_model::empty(rng), LogIndex(rng.below(3)));
    let state = one_of(rng, &[RecoveryState::Normal, RecoveryState::Recovering]);
    (log.start_index, log.identity.recovery_state) = (last, state);
    let (own, other) = (log.identity.incarnation, Incarnation(log.identity.incarnation.0 ^ (1 << 33)));
    let [stamper, owner] = [(); 2].map(|()| one_of(rng, &[None, Some(own), Some(own), Some(other)]));
    let (segment, commit, snapshots) = (1 + rng.below(3), LogIndex(rng.below(3)), one_of(rng, &[0, 0, 0, 1]));
    let stamp = stamper.map(|incarnation| Stamp { incarnation, segment, commit });
    let generation = owner.map(|it| Generation(Generation::first(it).0 + if it == own { snapshots } else { 0 }));
    let mut inventory = Inventory { generations: generation.into_iter().collect(), stamp, has_leftovers: false };
    let is_behind = (stamper == Some(own) && (segment > 2 || commit > last)) || generation > Some(log.generation);
    let expected = match owner.or(stamper) == Some(other) {
        // A member that has just started over may still have its former state.
        true => (state == RecoveryState::Normal || last.0 > 0).then_some(Conflict::Mixed),
        false => is_behind.then_some(Conflict::LogOutdated { last }),
    };
    same!("the conflict of {log:?} with {inventory:?}", inventory.check_log(&log, 2).err(), expected);
    inventory.generations = [own, other].map(Generation::first).into();
    same!("the states of two disks", inventory.check_log(&log, 2), Err(Conflict::Mixed));
    same!("the stamped state", inventory.own_generation(), stamper.map(Generation::first));
    let advanced = (stamper == Some(own)).then(|| Stamp { incarnation: own, segment, commit: commit.max(last) });
    same!("{stamp:?} after a stop at {last}", stamp.and_then(|it| it.advanced(own, last)), advanced);
    Ok(())
}

/// A member accepts a stream only if it is meant for that member, and has a protocol version in common with it.
pub(super) fn hello(rng: &mut Rng) -> Outcome {
    let own = Identity { cluster: CLUSTER, member: OWN, incarnation: Incarnation(1) };
    let (mut peer, to) = (Identity { member: NodeId(2), ..own }, one_of(rng, &[OWN, OWN, NodeId(3)]));
    peer.cluster.0 ^= u64::from(rng.chance(1, 4));
    let mut first = peer.hello(to, &[]);
    let Some(Message::Hello(hello)) = &mut first.message else { return Err("a stream begins without a hello".into()) };
    let (min, max) = (hello.protocol_min, hello.protocol_max);
    let ranges = [(0, min - 1, false), (0, min, true), (max, max + 1, true), (max + 1, max + 1, false)];
    let overlaps;
    (hello.protocol_min, hello.protocol_max, overlaps) = one_of(rng, &ranges);
    let expected = (overlaps && to == OWN && peer.cluster == CLUSTER).then_some(peer.member);
    same!("the sender of {first:?}", own.check(Some(first.clone())).ok().map(|(from, _)| from), expected);
    Ok(())
}

/// A driver that wakes exactly at its deadlines must not spin while it waits for peers, with or without a state.
pub(super) fn deadlines(rng: &mut Rng) -> Outcome {
    let (mut case, start) = (Case::new(rng), rng.below(2));
    (case.log.start_index, case.log.start_term) = (LogIndex(start), Term(start));
    let (mut driver, mut now) = (Driver::new(case.start(&mut drop)??.replica), Instant(0));
    for _ in 0..50 {
        (0..2).for_each(|_| driver.run_turn(now, &mut Vec::new(), &mut Default::default()));
        require!(driver.deadline() > now, "the driver spins at {now:?}");
        require!(driver.gate().holds_connections(), "a member without peers has {:?}", driver.gate());
        now = driver.deadline();
    }
    Ok(())
}
