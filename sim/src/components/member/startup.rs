//! The sessions and the timers of a member that has just started.

use quorate_core::auth::{AuthCommand, Author, Sessions};
use quorate_core::command::Command;
use quorate_core::entry::Entry;
use quorate_core::rng::Rng;
use quorate_core::{Instant, LogIndex, Term};
use quorate_member::applier::Input;
use quorate_member::driver::Driver;

use super::boot::Case;
use super::proposal;
use crate::components::{Outcome, below};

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
