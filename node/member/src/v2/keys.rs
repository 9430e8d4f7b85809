//! Requests for `/v2/keys`.

use std::time::Duration;

use quorate_core::store::View;
use quorate_core::v2::{Access, Action, Event, Expiry, KeyError, Method, Path, TTL_MAX, Watch, Write};

use super::access::{self, Client};
use super::form::{Form, FormError};
use super::reply::Failure;
use super::route::Need;
use super::{Body, ListingBody, Reply, Request, body_bytes_max, json};
use crate::service::ServerState;
use crate::wire::Limits;

/// A valid request for keys.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    Read {
        path: Path,
        is_recursive: bool,
        is_linearizable: bool,
    },
    Watch {
        path: Path,
        is_recursive: bool,
        from: Option<u64>,
        is_stream: bool,
    },
    /// `hides_nodes` is etcd's `noValueOnSuccess`.
    Write {
        write: Write,
        hides_nodes: bool,
    },
}

/// Checks a request for the decoded `path`. The parameters are checked in etcd's order, so that a request with several
/// mistakes gets the same error.
pub(super) fn parse(request: &Request, path: &str, limits: &Limits) -> Result<(Operation, Access), Failure> {
    let form = form(request, limits).map_err(|cause| Failure::new(210, cause.to_string()))?;
    let invalid = |code, name: &str| Failure::new(code, format!("invalid value for {name:?}"));
    let index = |name| form.number(name).map(|it| it.filter(|it| *it > 0)).ok_or_else(|| invalid(203, name));
    let flag = |name| form.boolean(name).map(Option::unwrap_or_default).ok_or_else(|| invalid(209, name));
    let choice = |name| form.boolean(name).ok_or_else(|| Failure::new(209, format!("invalid value for {name}")));

    let (previous_index, from) = (index("prevIndex")?, index("waitIndex")?);
    // Listings are always sorted.
    let (is_recursive, _, waits) = (flag("recursive")?, flag("sorted")?, flag("wait")?);
    let (is_directory, is_linearizable, is_stream) = (flag("dir")?, flag("quorum")?, flag("stream")?);
    if waits && request.method != "GET" {
        return Err(Failure::new(209, r#""wait" can only be used with GET requests"#));
    }
    let (value, previous_value) = (form.text("value").unwrap_or_default(), form.text("prevValue"));
    if previous_value == Some("") {
        return Err(Failure::new(201, r#""prevValue" cannot be empty"#));
    }
    let hides_nodes = flag("noValueOnSuccess")?;
    let ttl =
        if form.text("ttl") == Some("") { None } else { form.number("ttl").ok_or_else(|| invalid(202, "ttl"))? };
    let (must_exist, is_refresh) = (choice("prevExist")?, choice("refresh")? == Some(true));
    if is_refresh && !value.is_empty() {
        return Err(Failure::new(211, "A value was provided on a refresh"));
    }
    if is_refresh && ttl.is_none() {
        return Err(Failure::new(212, "No TTL value set"));
    }
    if value.len().max(previous_value.map_or(0, str::len)) as u64 > limits.request_bytes_max {
        return Err(Failure::new(210, FormError::TooLarge.to_string()));
    }

    // The permission is checked for the normalized path, because an encoded `..` could otherwise leave a permitted prefix.
    let slash = if path.ends_with('/') { "/" } else { "" };
    let path = Path::parse(path).map_err(|error| Failure::of(&error.into(), 0))?;
    let method = match &request.method[..] {
        "PUT" => Some(Method::Put),
        "POST" => Some(Method::Post),
        "DELETE" => Some(Method::Delete),
        _ => None,
    };
    let access = Access { path: format!("{path}{slash}"), writes: method.is_some(), is_recursive };
    let operation = match method {
        // As in etcd, `quorum` turns a watch into a read.
        None if waits && !is_linearizable => Operation::Watch { path, is_recursive, from, is_stream },
        None => Operation::Read { path, is_recursive, is_linearizable },
        Some(method) => {
            let (value, previous_value) = (value.into(), previous_value.map(Into::into));
            let expiry = ttl.map(|ttl| expiry(ttl, request.wall_clock));
            let write = Write {
                method,
                path,
                value,
                expiry,
                is_directory,
                is_recursive,
                is_refresh,
                must_exist,
                previous_value,
                previous_index,
            };
            Operation::Write { write, hides_nodes }
        }
    };
    Ok((operation, access))
}

/// Returns the parameters. Those in the body take precedence over those in the query.
fn form(request: &Request, limits: &Limits) -> Result<Form, FormError> {
    let mut form = Form::default();
    if matches!(&request.method[..], "PUT" | "POST") && request.media_type() == "application/x-www-form-urlencoded" {
        if request.body.len() > body_bytes_max(limits) {
            return Err(FormError::TooLarge);
        }
        form.add(&request.body)?;
    }
    form.add(request.query.as_bytes())?;
    Ok(form)
}

fn expiry(ttl: u64, wall_clock: i64) -> Expiry {
    let ttl = Duration::from_secs(ttl).min(TTL_MAX);
    let expiration = wall_clock.saturating_add(i64::try_from(ttl.as_nanos()).unwrap_or(i64::MAX));
    Expiry { expiration, ttl: Some(ttl.as_secs()) }
}

/// Answers a read from `state`.
pub(super) fn read(path: &Path, is_recursive: bool, wall_clock: i64, state: &ServerState<'_>) -> Reply {
    let v2 = state.view.v2();
    let body = v2.get(path).map(|node| Body::Listing(Box::new(ListingBody::new(v2, node, is_recursive, wall_clock))));
    found(body, state)
}

/// Answers a watch with its headers.
pub(super) fn watch(
    watch: Result<Watch, KeyError>,
    is_stream: bool,
    permission: (Client, Need),
    state: &ServerState<'_>,
) -> Reply {
    found(watch.map(|watch| Body::Watch(WatchBody { watch, is_stream, permission: Box::new(permission) })), state)
}

fn found(body: Result<Body, KeyError>, state: &ServerState<'_>) -> Reply {
    let index = state.view.v2().index();
    body.map_or_else(|error| Failure::of(&error, index).into(), |body| Reply::of_keys(200, body, index, state))
}

/// Answers a write with its result, which has this index.
pub(super) fn written(
    (result, index): (Result<Event, KeyError>, u64),
    hides_nodes: bool,
    wall_clock: i64,
    state: &ServerState<'_>,
) -> Reply {
    let event = match result {
        Ok(event) => event,
        Err(error) => return Failure::of(&error, index).into(),
    };
    let is_created = matches!(event.action, Action::Create | Action::Set) && event.previous.is_none();
    let text = match hides_nodes && !event.action.removes() {
        true => format!("{{\"action\":\"{}\"}}\n", event.action.name()),
        false => json::event(&event, wall_clock),
    };
    Reply::of_keys(if is_created { 201 } else { 200 }, Body::Text(text), index, state)
}

/// The body of the reply to a watch.
#[derive(Clone, Debug)]
pub struct WatchBody {
    /// The position in the events. After [`WatchProgress::Wait`], pass it to [`Watchers`](quorate_core::v2::Watchers), and replace it with the one
    /// that comes back.
    pub watch: Watch,
    is_stream: bool,
    /// The client, and the permission that it needs for each event.
    permission: Box<(Client, Need)>,
}

/// The next thing to do with the body of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchProgress {
    /// Send this line, and ask again.
    Send(String),
    /// Send this text, which may be empty, and end the body.
    End(String),
    /// Wait for an event.
    Wait,
}

impl WatchBody {
    /// Takes the next event from `view`, unless the client has lost its permission. `wall_clock` is in Unix nanoseconds.
    pub fn poll(&mut self, view: &View, wall_clock: i64) -> WatchProgress {
        let (state, (client, need)) = (view.v2(), &*self.permission);
        if !client.is_allowed(need, view) {
            let line = self.is_stream.then(|| Failure::new(110, access::denial(view)).line());
            return WatchProgress::End(line.unwrap_or_default());
        }
        match (self.watch.poll(state), self.is_stream) {
            (Ok(None), _) => WatchProgress::Wait,
            (Ok(Some(event)), true) => WatchProgress::Send(json::event(&event, wall_clock)),
            (Ok(Some(event)), false) => WatchProgress::End(json::event(&event, wall_clock)),
            (Err(error), true) => WatchProgress::End(Failure::of(&error, state.index()).line()),
            // Clients expect an event after status 200. After an empty body they ask again, and get the error's status.
            (Err(_), false) => WatchProgress::End(String::new()),
        }
    }
}
