//! Runs each member's archiver as `node/server/src/archive.rs` does, and carries out its requests in the bucket.

use quorate_core::auth::Author;
use quorate_core::replica;
use quorate_core::store::recent_boots;
use quorate_member::archive::{Action, Reply, Request, Ticket};

use crate::devices::time::{MICRO, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::archive::{Archive, SimArchiver, StorageRequest};
use crate::env::event::{Event, queue};
use crate::oracles::archive::{ArchiveOracle, check_turn};
use crate::oracles::{Oracles, Verdict, Violation};

/// Creates the bucket and its oracle, if the seed has the archiver.
pub(crate) fn begin(env: &mut Env, oracles: &mut Oracles) {
    let Some(settings) = env.setup.archive else { return };
    env.archive = Some(Box::new(Archive::new(&env.setup, settings)));
    oracles.archive = Some(ArchiveOracle::new(&env.setup));
    env.events.push(env.setup.duration.max(env.events.now()), queue::ARCHIVE, Event::StorageFault);
}

/// Runs a turn of the archiver that started in `epoch`. A turn without a reply is a tick, which schedules the next tick.
pub(crate) fn run_turn(
    env: &mut Env,
    oracles: &mut Oracles,
    now: Nanos,
    (member, epoch): (usize, u64),
    reply: Option<Box<(Ticket, Reply)>>,
) -> Verdict {
    let is_diverged = env.is_diverged(member);
    let (Some(archive), machine) = (&mut env.archive, &mut env.machines[member]) else { return Ok(()) };
    machine.update_archive_clock(now);
    let Some(thread) = machine.archiver.as_deref_mut().filter(|thread| thread.epoch == epoch) else { return Ok(()) };
    let (mut status, state, clock) = match (&thread.stopped, &machine.process) {
        (Some(stopped), _) => (stopped.status.clone(), &*stopped.state, &stopped.clock),
        (None, Some(process)) => (process.server_state().status.clone(), process.published(), &machine.clock),
        (None, None) => unreachable!("the archiver ends with its process"),
    };
    status.is_diverged |= archive.feigns_divergence;
    if thread.stopped.is_some() || machine.connections.stop.is_some() {
        thread.archiver.stop();
    }
    let local = clock.read(now);
    if reply.is_none() {
        let at = clock.when(local + SimArchiver::TICK).expect("the next tick is near").max(now + MICRO);
        env.events.push(at, queue::ARCHIVE, Event::ArchiverTurn { member, epoch, reply: None });
    }
    let before = thread.archiver.report().cloned();
    let requests = thread.archiver.run_turn(local, &status, state, Vec::from_iter(reply.map(|reply| *reply)));
    let report = thread.archiver.report();
    oracles.suspicions.tolerate(check_turn(member, &status, &requests, report).map_err(Violation::from))?;
    let oracle = oracles.archive.as_mut().expect("the run has an archive");
    oracle.observe_report(&mut env.situations, before.as_ref(), report);
    let owed =
        oracle.policy.owed(&archive.settings, &thread.flags, (oracle.histories.len(), state.applied), &state.view);
    oracles
        .suspicions
        .tolerate(owed.check_puts(member, thread.archiver.policy(), &requests).map_err(Violation::from))?;
    let is_searching = report.is_some_and(|report| report.timeline.is_none());

    for Request { ticket, action, .. } in requests {
        let (verb, name) = describe(&action);
        env.trace.event(now, Kind::Output, member, 0, name.as_bytes(), || format!("archive: {verb} {name}"));
        let knows_timeline = state.view.archive().timeline.is_some();
        if matches!(action, Action::List(_)) || (is_searching && knows_timeline && matches!(action, Action::Get(_))) {
            thread.listed_heads_at = now;
        }
        archive.requests.push(action.clone());
        if !thread.archiver.policy().recipients.is_empty() {
            archive.bucket.encrypt(&action);
        }
        let Some((delay, fate)) = archive.bucket.accept(&action, &mut archive.rng) else { continue };
        let request = StorageRequest {
            member,
            epoch,
            ticket,
            action,
            fate,
            wall_clock_max: thread.wall_clock_max,
            listed_heads_at: thread.listed_heads_at,
            boots: recent_boots(&state.rows),
            knows_timeline,
            retention: owed.retention,
            is_diverged,
        };
        env.events.push(now + delay, queue::ARCHIVE, Event::StorageRequest(Box::new(request)));
    }
    if thread.stopped.as_ref().is_some_and(|stopped| thread.archiver.has_finished() || local >= stopped.deadline) {
        machine.archiver = None;
    } else if let Some(command) = thread.archiver.take_proposal() {
        let request = replica::io::Request::CommandBy(Author::Member, command.into());
        env.with_process(now, member, |process| _ = process.submit(request));
    }
    Ok(())
}

/// Carries out a request in the bucket, and wakes its sender with the reply.
pub(crate) fn carry_out(env: &mut Env, oracles: &mut Oracles, now: Nanos, request: StorageRequest) -> Verdict {
    let (Some(archive), Some(oracle)) = (&mut env.archive, &mut oracles.archive) else { return Ok(()) };
    let StorageRequest { member, epoch, ticket, fate, .. } = request;
    let (verb, name) = describe(&request.action);
    env.trace.event(now, Kind::Disk, member, fate as u64, &[], || format!("bucket: {verb} {name}: {fate:?}"));
    if fate.changes_objects(&request.action) {
        oracle.check_change(&mut env.situations, now, archive, &request)?;
    }
    if let Some(reply) = archive.bucket.carry_out(request.action, fate) {
        let reply = Some(Box::new((ticket, reply)));
        env.events.push(now, queue::ARCHIVE, Event::ArchiverTurn { member, epoch, reply });
    }
    Ok(())
}

/// Returns the kind of a request and the name that it concerns, for the trace.
fn describe(action: &Action) -> (&'static str, &str) {
    match action {
        Action::Put(name, _) => ("put", name),
        Action::Get(name) => ("get", name),
        Action::List(directory) | Action::Page { after: directory, .. } => ("list", directory),
        Action::Delete(name) => ("delete", name),
    }
}
