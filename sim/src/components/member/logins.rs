//! Logins while users keep changing, the lifetime of sessions, and calls that need the root role.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::authpb::UserAddOptions;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{AuthCommand, AuthRevision, Author, ROOT, SessionChange, Sessions};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::store::Need;
use quorate_core::{Instant, LogIndex};
use quorate_member::service::authenticate::AuthenticateCall;
use quorate_member::service::call::{Call, MethodCall, Token};
use quorate_member::service::grant::Grant;
use quorate_member::service::io::{Event, Step};
use quorate_member::service::{DOWNGRADE_VERSION, Method};
use quorate_member::status::Status;

use crate::components::standalone::{Standalone, hash_of};
use crate::components::{Outcome, succeeds};
use crate::devices::time::SECOND;
use crate::plan::draw::one_of;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    check_retries(&member)?;
    same!("a login without authentication", log_in(&mut member, 0, false), Err(Error::AuthNotEnabled.into()));
    enable_auth(&mut member)?;
    same!("a signed token", log_in(&mut member, 0, true), Ok("signed".into()));
    for changes in [9, 10] {
        let found = log_in(&mut member, changes, false);
        let token = (changes < 10).then(|| format!("secret.{}", member.status.applied));
        same!("a login during {changes} changes", found, token.ok_or(Error::AuthOldRevision.into()));
    }
    check_grant(&mut member)?;
    check_unusual_callers(&mut member)?;
    check_supplied_hashes(&mut member)?;
    check_unused_password(&member)?;
    member.author = Author::Nobody;
    for action in 0..4 {
        let found = member.call(pb::DowngradeRequest { action, version: DOWNGRADE_VERSION.into() });
        same!("an anonymous downgrade", found.err(), Some(Error::UserEmpty.into()));
    }
    check_failed_reads(&mut member)?;
    (0..4).try_for_each(|_| check_sessions(rng))
}

/// Enables authentication, and makes root the caller.
pub(super) fn enable_auth(member: &mut Standalone) -> Outcome {
    for change in [
        AuthCommand::UserAdd { name: ROOT.into(), password: Some(hash_of("")), no_password: false },
        AuthCommand::RoleAdd(ROOT.into()),
        AuthCommand::UserGrantRole { name: ROOT.into(), role: ROOT.into() },
        AuthCommand::Enable,
    ] {
        succeeds("enabling authentication", member.apply(Author::Member, Command::Auth(change)))?;
    }
    member.author = Author::User { name: ROOT.into(), revision: member.store.view().auth().revision() };
    Ok(())
}

/// A stream outlives its token and unrelated changes, but neither its user's role, nor its password, nor its user.
fn check_grant(member: &mut Standalone) -> Outcome {
    let (name, role) = (|| "admin".to_owned(), || ROOT.to_owned());
    let add = |password| AuthCommand::UserAdd { name: name(), password: Some(hash_of(password)), no_password: false };
    let (promote, delete) =
        (AuthCommand::UserGrantRole { name: name(), role: role() }, AuthCommand::UserDelete(name()));
    let change_password = AuthCommand::UserChangePassword { name: name(), password: Some(hash_of("new")) };
    let apply = |member: &mut Standalone, changes: &[AuthCommand]| {
        changes.iter().try_for_each(|change| member.apply(Author::Member, Command::Auth(change.clone())).map(drop))
    };
    for (changes, expected) in [
        (vec![AuthCommand::RoleAdd("unrelated".into())], Ok(())),
        (vec![AuthCommand::UserRevokeRole { name: name(), role: role() }], Err(Error::PermissionDenied)),
        (vec![change_password], Err(Error::InvalidAuthToken)),
        (vec![delete.clone(), add("new"), promote.clone()], Err(Error::InvalidAuthToken)),
    ] {
        succeeds("adding a user", apply(member, &[add("old"), promote.clone()]))?;
        let (mut grant, view) = (Grant::default(), member.store.view());
        let author = Author::User { name: name(), revision: view.auth().revision() };
        succeeds("opening a stream", grant.check(&view, || Ok(author), [Need::Root]))?;
        succeeds("changing users", apply(member, &changes))?;
        let expired = || Err(Error::AuthFailed);
        same!("a stream after {changes:?}", grant.check(&member.store.view(), expired, [Need::Root]), expected);
        succeeds("deleting the user", apply(member, std::slice::from_ref(&delete)))?;
    }
    Ok(())
}

/// A deleted user has no permission, a user without a password cannot log in, and a txn without effects needs no user.
fn check_unusual_callers(member: &mut Standalone) -> Outcome {
    let add = AuthCommand::UserAdd { name: "certified".into(), password: None, no_password: true };
    succeeds("adding a user", member.apply(Author::Member, Command::Auth(add)))?;
    let request = pb::AuthenticateRequest { name: "certified".into(), password: String::new() };
    let refusal = first_error(member, AuthenticateCall::new(request), [Event::Answered(Ok(Response::Readable))]);
    same!("a login without a password", refusal, Some(Error::NoPasswordUser.into()));
    let events = [
        Event::Answered(Ok(Response::Readable)),
        Event::Authenticated(Token::Session("secret".into())),
        Event::Answered(Err(Error::Timeout.into())),
    ];
    same!("a login whose session is not opened", first_error(member, login(), events), Some(Error::Timeout.into()));

    let (view, deleted) = (member.store.view(), Author::User { name: "deleted".into(), revision: AuthRevision(1) });
    for need in [Need::AnyUser, Need::Root] {
        same!("the call of a deleted user", view.authorize_call(&deleted, &need), Err(Error::UserNotFound));
    }
    let void = TxnRequest { success: vec![RequestOp::Txn(TxnRequest::default())], ..TxnRequest::default() };
    same!("an anonymous txn without effects", view.authorize_call(&Author::Nobody, &Need::Txn(&void)), Ok(()));
    Ok(())
}

/// Passes `events` to the new call of an anonymous client, until it fails.
fn first_error(member: &Standalone, mut call: impl Call, events: impl IntoIterator<Item = Event>) -> Option<Status> {
    let advance = |event| member.with_state(|state| call.advance(event, state, &|| Ok(Author::Nobody))).err();
    [Event::Received].into_iter().chain(events).find_map(advance)
}

/// A password change without a password stores the client's hash, and never the hash of the empty password.
fn check_supplied_hashes(member: &mut Standalone) -> Outcome {
    member.author = Author::Member;
    for (encoded, expected) in
        [("", Ok("*")), ("/w==", Ok("*")), ("?", Err(Error::NoPasswordUser)), ("aGFz\naA==", Ok("hash"))]
    {
        let request = pb::AuthUserChangePasswordRequest {
            name: ROOT.into(),
            password: String::new(),
            hashed_password: encoded.into(),
        };
        let changed = member.call(request);
        let stored = member.with_state(|state| state.view.auth().user(ROOT).and_then(|user| user.password.clone()));
        same!(
            "the hash for {encoded:?}",
            changed.map(|_| stored),
            expected.map(|hash| Some(hash.to_owned())).map_err(Status::from)
        );
    }
    Ok(())
}

/// The password of a new user is not hashed if the option `no_password` is set.
fn check_unused_password(member: &Standalone) -> Outcome {
    for no_password in [false, true] {
        let options = Some(UserAddOptions { no_password });
        let request =
            pb::AuthUserAddRequest { name: "new".into(), password: "secret".into(), options, ..Default::default() };
        let (_, password) = succeeds("adding a user", member.with_state(|state| Method::begin(request, state)))?;
        same!("the password to hash", password.as_deref(), (!no_password).then_some("secret"));
    }
    Ok(())
}

fn login() -> AuthenticateCall {
    AuthenticateCall::new(pb::AuthenticateRequest { name: ROOT.into(), password: String::new() })
}

/// Returns root's token. The password changes during each of the first `changes` comparisons with its hash.
fn log_in(member: &mut Standalone, mut changes: u32, is_signed: bool) -> Result<String, Status> {
    let (mut call, mut event, author) = (login(), Event::Received, || Ok(Author::Nobody));
    for _ in 0..40 {
        event = match member.with_state(|state| call.advance(event, state, &author))? {
            Step::Request(request) => Event::Answered(member.answer(request)),
            Step::Authenticate { .. } if is_signed => Event::Authenticated(Token::Signed("signed".into())),
            Step::Authenticate { .. } => {
                if changes > 0 {
                    let change = AuthCommand::UserChangePassword { name: ROOT.into(), password: Some(hash_of("")) };
                    member.apply(Author::Member, Command::Auth(change))?;
                    changes -= 1;
                }
                Event::Authenticated(Token::Session("secret".into()))
            }
            _ => return member.with_state(|state| call.reply(state, &author)).map(|reply| reply.token),
        };
    }
    panic!("a login does not end")
}

/// A put that is refused because its caller's identity is outdated gets up to ten attempts, as long as the member learns
/// of a newer identity. Any other refusal is final.
fn check_retries(member: &Standalone) -> Outcome {
    let (learns, never_learns) = (true, false);
    same!("the attempts with ever newer identities", attempts(member, &Error::AuthOldRevision, learns)?, 10);
    same!("the attempts without a newer identity", attempts(member, &Error::AuthOldRevision, never_learns)?, 1);
    same!("the attempts without a permission", attempts(member, &Error::PermissionDenied, learns)?, 1);

    // Authentication was enabled only while the put was applied. A client without credentials gets no second attempt.
    for is_anonymous in [false, true] {
        let put = MethodCall::new(pb::PutRequest { key: "key".into(), ..Default::default() }, is_anonymous);
        let events = [Event::Answered(Err(Error::UserEmpty.into())), Event::Answered(Ok(Response::Readable))];
        same!("whether a put without a user fails", first_error(member, put, events).is_some(), is_anonymous);
    }
    Ok(())
}

/// Answers each proposal of a put with `refusal`, and returns the number of proposals.
fn attempts(member: &Standalone, refusal: &Error, learns_with_each_read: bool) -> Outcome<u64> {
    let request = pb::PutRequest { key: "key".into(), ..Default::default() };
    let (mut call, mut event, mut proposals, mut reads) = (MethodCall::new(request, false), Event::Received, 0, 0);
    while proposals + reads < 30 {
        let revision = AuthRevision(if learns_with_each_read { reads } else { 0 });
        let author = Author::User { name: "user".into(), revision };
        event = Event::Answered(match member.with_state(|state| call.advance(event, state, &|| Ok(author.clone()))) {
            Ok(Step::Request(Request::ReadIndex)) => {
                reads += 1;
                Ok(Response::Readable)
            }
            Ok(Step::Request(request)) => {
                require!(matches!(request, Request::CommandBy(by, _) if by == author), "a retry has an old author");
                proposals += 1;
                Err(refusal.clone().into())
            }
            end => {
                same!("the result of a refused put", end.err(), Some(Status::from(refusal.clone())));
                return Ok(proposals);
            }
        });
    }
    Err("a refused put is retried without end".into())
}

/// A call that needs a current state must fail if it cannot get one, instead of deciding on the state that it has.
fn check_failed_reads(member: &mut Standalone) -> Outcome {
    fn end(member: &Standalone, mut call: impl Call, author: &Author, errors: &[Error]) -> Outcome {
        let mut events =
            [Event::Received].into_iter().chain(errors.iter().map(|it| Event::Answered(Err(it.clone().into()))));
        let advance = |event| member.with_state(|state| call.advance(event, state, &|| Ok(author.clone()))).err();
        same!("the result of a call without a read index", events.find_map(advance), Some(Error::NoLeader.into()));
        Ok(())
    }
    let put = || MethodCall::new(pb::PutRequest { key: "k".into(), ..Default::default() }, false);
    end(member, login(), &Author::Nobody, &[Error::NoLeader])?;
    end(member, put(), &Author::Nobody, &[Error::NoLeader])?;
    end(member, put(), &Author::Member, &[Error::AuthOldRevision, Error::NoLeader])?;
    member.settings.quota_bytes = Some(1);
    end(member, put(), &Author::Member, &[Error::NoLeader])?;
    member.status.is_diverged = true;
    let readable = Event::Answered(Ok(Response::Readable));
    let found = member.with_state(|state| login().advance(readable, state, &|| Ok(Author::Nobody)));
    same!("a login on a state that has diverged meanwhile", found, Err(Error::Stopped.into()));
    Ok(())
}

/// A session lasts for one TTL after its last use, unless it predates the process. An expired session is freed.
fn check_sessions(rng: &mut Rng) -> Outcome {
    const TTL: u64 = 2 * SECOND;
    let (replayed, replaced) = (rng.below(6), 1 + rng.below(8));
    let mut sessions = Sessions::new(Duration::from_nanos(TTL), LogIndex(replayed));
    sessions.accept_from(LogIndex(replaced));
    // The token of a session that etcd has opened ends in the previous index.
    let is_of_etcd = |index: u64| index % 3 == 1;
    let token = |index| format!("s{index}.{}", index - u64::from(is_of_etcd(index)));
    let (mut open, mut index, mut now) = (BTreeMap::<u64, (String, u64)>::new(), 0_u64, 0);
    for _ in 0..60 {
        now += rng.below(3) * SECOND / 4;
        let user = one_of(rng, &["a", "b"]).to_owned();
        match rng.below(24) {
            0 => {
                open.clear();
                sessions.apply(Instant(now), &[SessionChange::AllClosed]);
            }
            1 => {
                open.retain(|_, it| it.0 != user);
                sessions.apply(Instant(now), &[SessionChange::AllOfUserClosed(user)]);
            }
            2..10 => {
                index += 1;
                open.extend((index > replayed || index >= replaced).then(|| (index, (user.clone(), now + TTL))));
                let secret = if is_of_etcd(index) { token(index) } else { format!("s{index}") };
                sessions.apply(Instant(now), &[SessionChange::Opened { index: LogIndex(index), secret, user }]);
            }
            _ => {
                let used = index.saturating_sub(rng.below(5));
                let expected = open.get_mut(&used).filter(|it| now < it.1).map(|(user, until)| {
                    *until = now + TTL;
                    user.clone()
                });
                same!("the user of a token", sessions.user(Instant(now), &token(used)), expected);
            }
        }
    }
    sessions.user(Instant(now + 2 * TTL), &token(index));
    require!(sessions.is_empty(), "{} expired sessions stay in memory", sessions.len());
    Ok(())
}
