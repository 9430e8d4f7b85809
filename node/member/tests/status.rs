//! Tests of the texts that clients match in gRPC errors.

use quorate_api::etcdserverpb as pb;
use quorate_member::service::watch;
use quorate_member::status::{Code, Status};

#[test]
fn codes_have_the_names_that_go_clients_print() {
    use Code::*;
    assert_eq!((Ok.name(), Cancelled.name()), ("OK", "Canceled"));
    for code in [
        Unknown,
        InvalidArgument,
        DeadlineExceeded,
        NotFound,
        AlreadyExists,
        PermissionDenied,
        ResourceExhausted,
        FailedPrecondition,
        Aborted,
        OutOfRange,
        Unimplemented,
        Internal,
        Unavailable,
        DataLoss,
        Unauthenticated,
    ] {
        assert_eq!(code.name(), format!("{code:?}"));
    }
}

#[test]
fn a_refused_watcher_is_created_and_canceled_with_the_status_as_its_reason() {
    let reply = watch::refusal(pb::ResponseHeader::default(), &Status::unimplemented("S", "M"));
    assert_eq!((reply.watch_id, reply.created, reply.canceled), (-1, true, true));
    assert_eq!(reply.cancel_reason, "rpc error: code = Unimplemented desc = unknown method M for service S");
}
