//! Tests calls that are implemented or driven with the types of release 0.1.0.

use quorate_core::replica::{Request, Response};
use quorate_core::v2::{LEVEL, State};

use super::*;
use crate::service::authorization::{Authorization, Authorizer, Next};
use crate::service::call::{Event, Step};
use crate::v2;

/// A method of another program.
#[derive(prost::Message)]
struct Revoke {}

impl Method for Revoke {
    type Reply = bool;
    type Context = ();
    const PATH: &'static str = "/test/Revoke";

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn prepare(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::Command(Command::LeaseRevoke(LeaseId(1)))), ()))
    }

    fn reply((): (), answer: Option<Response>, _: &ServerState<'_>) -> Result<bool, Status> {
        Ok(answer == Some(Response::Outcome(Outcome::LeaseRevoke(Revision(5)))))
    }
}

#[test]
fn a_method_can_implement_and_call_prepare_and_reply() {
    let (member, mut call) = (TestMember::new(), MethodCall::new(Revoke {}, true));
    let mut step = |event| member.with_state(|state| call.step(event, state, &|| Ok(Author::Nobody)));
    let (request, ()) = member.with_state(|state| pb::LeaseRevokeRequest { id: 1 }.prepare(state)).unwrap();
    assert_eq!(step(Event::Received), Ok(Step::Request(request.unwrap())));
    let answer = Response::Outcome(Outcome::LeaseRevoke(Revision(5)));
    assert_eq!(step(Event::Answered(Ok(answer.clone()))), Ok(Step::Reply));
    assert_eq!(member.reply(call), Ok(true));
    let reply = member.with_state(|state| pb::LeaseRevokeRequest::reply((), Some(answer), state));
    assert_eq!(reply.unwrap().header.unwrap().revision, 5);
}

#[test]
fn a_v2_call_exchanges_released_commands_and_outcomes() {
    let mut member = TestMember::new();
    member.apply(Command::RaiseFeatureLevel(LEVEL));
    let request = v2::Request { method: "PUT".into(), path: "/v2/keys/k".into(), ..v2::Request::default() };
    let mut call = v2::Call::new(request, &Limits::default());
    let step = member.with_state(|state| call.step(v2::Event::Received, state));
    let v2::Step::Request(Request::Command(command)) = step else { panic!("{step:?}") };
    let written = State::default().apply(&command.to_v2().unwrap(), &mut Vec::new());
    for (outcome, status) in [(Outcome::from(&written), 201), (Outcome::Done, 500)] {
        let step = member.with_state(|state| call.step(v2::Event::Answered(Ok(Response::Outcome(outcome))), state));
        assert!(matches!(&step, v2::Step::Reply(reply) if reply.status == status), "{step:?}");
    }
}

#[test]
fn a_stream_is_started_and_authorized_with_released_requests() {
    let mut member = TestMember::new();
    assert_eq!(RangeStream::start(all(false), &member.settings).unwrap().0, Some(Request::ReadIndex));
    member.secure();
    let (reader, view) = (member.reader(), member.store.view());
    let authorizer = Authorizer { access: Access::Command, view: &view, author: || Ok(reader.clone()) };
    let mut authorization = Authorization::of_stream_request();
    assert!(matches!(authorization.start(&authorizer), Next::Request(Request::ReadIndex)));
    assert_eq!(authorization.answered(Ok(Response::Readable), &authorizer).err(), Some(Error::PermissionDenied.into()));
}
