//! The interface of the v2 API's [`Call`] in release 0.1.0.

use std::time::Duration;

use quorate_core::released;
use quorate_core::replica::{Request, Response};

use crate::service::ServerState;
use crate::status::Status;
use crate::v2::{Call, Reply, Report, io};

released! {
    #[derive(Clone, Debug)]
    enum Step for io::Step {
        Request(request: Request = request.into()),
        CheckPassword { password: String, hash: String },
        HashPassword(password: String),
        Pause(duration: Duration),
        Report(report: Report),
        Reply(reply: Reply),
    }
}

released! {
    #[derive(Clone, Debug)]
    enum Event for io::Event {
        Received,
        Answered(answer: Result<Response, Status> = answer.map(Into::into)),
        PasswordChecked(matches: bool),
        Hashed(hash: Result<String, Status>),
        Resumed,
    }
}

impl Call {
    /// Handles `event`, and returns the next step. `state` is the member's state after the event.
    pub fn step(&mut self, event: Event, state: &ServerState<'_>) -> Step {
        self.advance(event.into(), state).into()
    }
}
