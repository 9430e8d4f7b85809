//! The client of an online restore against a store, while its calls fail, repeat and arrive late.

use std::time::Duration;

use quorate_api::quorate::restore::v1::{BeginRestoreRequest, RestoreResponse};
use quorate_core::auth::{AuthCommand, Author, ROOT};
use quorate_core::bump::{self, Bump};
use quorate_core::command::Command;
use quorate_core::entry::{BASELINE, FEATURE_LEVEL, RESTORED_LOG_START};
use quorate_core::error::Error;
use quorate_core::request::{KeyRange, Lease, RangeRequest};
use quorate_core::restore::{self, Chunk, Failure, Size};
use quorate_core::rng::Rng;
use quorate_core::store::Backup;
use quorate_core::v2::{Path, Watch};
use quorate_core::{Blob, Instant, LeaseId, Revision, Ttl};
use quorate_member::client::restore::{Action, Ending, Pause, Plan, Request, Restore};
use quorate_member::status::{Code, Status, UNREACHABLE};

use super::SECOND;
use super::logins::enable_auth;
use crate::components::standalone::{Standalone, http, put};
use crate::components::store::backup::save;
use crate::components::{Outcome, below, succeeds};
use crate::plan::draw::one_of;

/// The store forgets the result of a restore after fewer attempts than these.
const ATTEMPTS: u64 = 12;
const STEPS_MAX: u32 = 10_000;
/// The ID of another operator's restore is that of the attempt plus this number.
const RIVAL: u64 = 1_000;

type Pairs = Vec<(Blob, Blob)>;

struct Saved {
    size: Size,
    chunks: Vec<Chunk>,
    pairs: Pairs,
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let saved = take_backup(rng)?;
    member.author = Author::Member;
    for (code, next) in [(Code::Unavailable, BASELINE), (Code::FailedPrecondition, FEATURE_LEVEL)] {
        let refusal = member.call(BeginRestoreRequest { id: 1, ..Default::default() }).err();
        same!("the refusal below feature level {next}", refusal.map(|it| it.code), Some(code));
        member.apply(Author::Member, Command::RaiseFeatureLevel(next))?;
    }
    if rng.chance(1, 3) {
        member.apply(Author::Member, restore::Command::Await)?;
    } else {
        add_users_and_v2_data(&mut member, rng)?;
    }
    check_bump(&mut member)?;
    (1..=ATTEMPTS).try_for_each(|id| attempt(&mut member, &saved, id, rng))
}

fn pairs(member: &Standalone) -> Outcome<Pairs> {
    let all = member.store.view().range(&member.rows, &RangeRequest::new(KeyRange::From(Blob::copy(&[0]))))?;
    Ok(all.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
}

fn put_v2(member: &mut Standalone, path: &str, body: &'static str) -> Outcome {
    let page = member.call_v2(http("PUT", path, body));
    require!(page.reply.status < 300, "{path} is answered with {page:?}");
    Ok(())
}

/// Returns the backup of another cluster, in several chunks.
fn take_backup(rng: &mut Rng) -> Outcome<Saved> {
    let mut source = Standalone::new();
    (0..6).try_for_each(|number| source.prepare(Command::Put(put(format!("saved/{number}"), "value"))))?;
    if rng.chance(1, 2) {
        put_v2(&mut source, "/v2/keys/saved", "value=1")?;
    }
    let file = save(&source.store.view(), &source.rows, rng)?;
    let backup = Backup::new(&file, &file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)?, &file.v2()?)?;
    let chunks = backup.chunks(&file, 100).collect::<Result<_, _>>()?;
    Ok(Saved { size: backup.size(), chunks, pairs: pairs(&source)? })
}

fn add_users_and_v2_data(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    if rng.chance(1, 2) {
        put_v2(member, "/v2/keys/present", "value=1")?;
        if rng.chance(1, 2) {
            put_v2(member, "/v2/auth/users/root", r#"{"user": "root", "password": "secret"}"#)?;
            put_v2(member, "/v2/auth/enable", "")?;
        }
    }
    if rng.chance(1, 2) {
        enable_auth(member)?;
        member.author = Author::Member;
    }
    Ok(())
}

/// A bump raises the revision and a used v2 index, and ends the v2 watches, unless the cluster awaits a restore.
fn check_bump(member: &mut Standalone) -> Outcome {
    let before = member.store.view();
    let mut watch =
        succeeds("a v2 watch", Watch::new(before.v2(), succeeds("a path", Path::parse("/k"))?, false, None))?;
    member.apply(Author::Member, bump::Command { bump: Bump::By(10), only_at: None })?;
    let (after, amount) = (member.store.view(), if before.restore().is_awaited() { 0 } else { 10 });
    same!("the revision after a bump", after.revision(), Revision(before.revision().0 + amount));
    let index = before.v2().index();
    require!(before.v2().is_unused() || after.v2().index() == index + 10, "a bump leaves the v2 index at {index}");
    same!("whether a v2 watch fails after a bump", watch.poll(after.v2()).is_err(), !before.v2().is_unused());
    Ok(())
}

/// Runs one command. The data and the users must then be those that its ending reports.
fn attempt(member: &mut Standalone, saved: &Saved, id: u64, rng: &mut Rng) -> Outcome {
    // The put fails while the cluster awaits a restore.
    _ = member.apply(Author::Member, Command::Put(put(format!("present/{id}"), "")));
    let (before, earlier) = (pairs(member)?, member.store.view());
    let plan = Plan {
        id,
        size: saved.size,
        only_checks: rng.chance(1, 5),
        needs_awaiting: rng.chance(1, 5),
        lowest_revision: Revision(one_of(rng, &[0, 1_000])),
        replaces_users: rng.chance(1, 4),
        saves: rng.chance(1, 2),
        pause: Pause { without_sessions: Duration::ZERO, with_sessions: SECOND, ttl_max: Duration::ZERO },
        call_timeout: one_of(rng, &[SECOND / 10, 5 * SECOND]),
    };
    if rng.chance(1, 4) {
        member.apply(Author::Member, restore::Command::Begin { id: id + RIVAL, size: saved.size })?;
    }
    member.settings.quota_bytes = rng.chance(1, 20).then_some(saved.size.bytes);
    let ending = run_client(member, saved, plan, rng)?;
    for id in [id, id + RIVAL] {
        member.apply(Author::Member, restore::Command::End { id, reason: Failure::Expired })?;
    }

    let (after, view) = (pairs(member)?, member.store.view());
    match ending {
        Ending::Done { replaced_users, .. } => {
            let is_allowed = !plan.only_checks && (!plan.needs_awaiting || earlier.restore().is_awaited());
            require!(is_allowed, "{plan:?} has replaced the data");
            same!("the data after a restore", &after, &saved.pairs);
            let keeps_users = earlier.auth().is_enabled() && !plan.replaces_users;
            same!("whether the users stay", (view.auth().is_enabled(), !replaced_users), (keeps_users, keeps_users));
            let keeps_v2_users = earlier.v2().auth().is_enabled() && !plan.replaces_users;
            same!("whether the v2 users stay", view.v2().auth().is_enabled(), keeps_v2_users);
        }
        Ending::Unknown(_) => {
            require!(after == before || after == saved.pairs, "a restore leaves {after:?}");
        }
        Ending::Unchanged(_) | Ending::Checked { .. } => same!("the data after {ending:?}", after, before),
    }
    Ok(())
}

/// Runs the client to its end, and then delivers the calls that are still on their way.
fn run_client(member: &mut Standalone, saved: &Saved, plan: Plan, rng: &mut Rng) -> Outcome<Ending> {
    let is_approved = rng.chance(9, 10);
    let mut pause = if is_approved { SECOND / 20 } else { 10 * SECOND };
    let mut now = Instant(0);
    let mut chunks = saved.chunks.iter().cloned();
    let mut client = Restore::new(now, plan);
    let mut actions = Vec::new();
    let mut late = Vec::new();
    for _ in 0..STEPS_MAX {
        actions.extend(std::iter::from_fn(|| client.poll(now)));
        if let Some(ending) = client.ending() {
            late.into_iter().for_each(|request| drop(execute(member, request)));
            return Ok(ending.clone());
        }
        now = now + pause;
        match rng.below(120) {
            0 => client.cancel(now),
            1..12 if is_approved => _ = member.apply(Author::Member, restore::Command::Approve { id: plan.id })?,
            12..20 => interfere(member, saved, plan.id, rng)?,
            20..30 if !late.is_empty() => drop(execute(member, late.swap_remove(below(rng, late.len())))),
            _ if actions.is_empty() => {}
            _ => match actions.swap_remove(below(rng, actions.len())) {
                Action::Call(request) => client.answered(now, request.step(), send(member, request, &mut late, rng)),
                Action::ReadChunk { .. } => client.chunk_read(now, chunks.next()),
                // The save hangs.
                Action::Save if rng.chance(1, 10) => pause = SECOND,
                Action::Save if rng.chance(2, 3) => {
                    client.saving(now);
                    actions.push(Action::Save);
                }
                Action::Save => client.saved(),
                Action::Announce(_) => {}
            },
        }
    }
    Err(format!("a restore does not end: {client:?}").into())
}

/// Performs a call of another client, or of one that does not follow the protocol.
fn interfere(member: &mut Standalone, saved: &Saved, id: u64, rng: &mut Rng) -> Outcome {
    let view = member.store.view();
    let (is_checking, chunks) = (view.restore().status(id) == restore::Status::Checking, saved.chunks.len() as u64);
    let command = match rng.below(6) {
        0 if is_checking => restore::Command::Pause { id },
        1 if is_checking => restore::Command::Stage { id, sequence: 0, chunk: Chunk::default() },
        2 if !view.restore().is_paused() && rng.chance(1, 2) => {
            restore::Command::Commit { id, chunks, revision: Revision(0), replaces_users: true }
        }
        3 => restore::Command::Watched { id },
        _ if view.restore().is_paused() && !view.restore().is_awaited() => {
            let (name, revision) = (ROOT.into(), view.auth().revision());
            let login = AuthCommand::OpenSession { name, revision, secret: "secret".into() };
            let refusal = member.apply(Author::Member, Command::Auth(login)).err();
            require!(refusal != Some(Error::PausedForRestore), "the client of a restore cannot log in again");
            let refusal =
                member.apply(Author::Member, Command::LeaseGrant(Lease { id: LeaseId(1), ttl: Ttl(2) })).err();
            same!("a grant during the pause", refusal, Some(Error::PausedForRestore));
            return Ok(());
        }
        _ => return Ok(()),
    };
    succeeds("a stray command", member.apply(Author::Member, command)).map(drop)
}

/// Sends a call that may fail. Its request is then lost, is executed, or is added to the `late` ones.
fn send(
    member: &mut Standalone,
    request: Request,
    late: &mut Vec<Request>,
    rng: &mut Rng,
) -> Result<RestoreResponse, Status> {
    match rng.below(20) {
        0 => return Err(Error::NotSupportedForLearner.into()),
        1 => drop(execute(member, request)),
        2 | 3 => late.push(request),
        4 => return Err(Status::new(Code::Unavailable, UNREACHABLE)),
        _ => return execute(member, request),
    }
    Err(Status::new(one_of(rng, &[Code::Unavailable, Code::DeadlineExceeded]), "the member has not answered"))
}

fn execute(member: &mut Standalone, request: Request) -> Result<RestoreResponse, Status> {
    match request {
        Request::Check(request) => member.call(request),
        Request::Begin(request) => member.call(request),
        Request::Stage(request) => member.call(request),
        Request::Pause(request) => member.call(request),
        Request::Commit(request) => member.call(request),
        Request::Abort(request) => member.call(request),
        Request::Status(request) => member.call(request),
    }
}
