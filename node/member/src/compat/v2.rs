//! The interface of the v2 API's [`Call`] in release 0.1.0.

use std::time::Duration;

use quorate_core::replica::{Request, Response};

use crate::service::ServerState;
use crate::status::Status;
use crate::v2::{Call, Reply, Report, io};

/// The form of [`io::Step`] in release 0.1.0. A call no longer pauses.
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub enum Step {
    Request(Request),
    CheckPassword { password: String, hash: String },
    HashPassword(String),
    Pause(Duration),
    Report(Report),
    Reply(Reply),
}

/// The form of [`io::Event`] in release 0.1.0.
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub enum Event {
    Received,
    Answered(Result<Response, Status>),
    PasswordChecked(bool),
    Hashed(Result<String, Status>),
    Resumed,
}

impl Call {
    /// Handles `event`, and returns the next step. `state` is the member's state after the event.
    pub fn step(&mut self, event: Event, state: &ServerState<'_>) -> Step {
        let event = match event {
            Event::Received | Event::Resumed => io::Event::Received,
            Event::Answered(answer) => io::Event::Answered(answer.map(Into::into)),
            Event::PasswordChecked(matches) => io::Event::PasswordChecked(matches),
            Event::Hashed(hash) => io::Event::Hashed(hash),
        };
        match self.advance(event, state) {
            io::Step::Request(request) => Step::Request(request.into()),
            io::Step::CheckPassword { password, hash } => Step::CheckPassword { password, hash },
            io::Step::HashPassword(password) => Step::HashPassword(password),
            io::Step::Report(report) => Step::Report(report),
            io::Step::Reply(reply) => Step::Reply(reply),
        }
    }
}
