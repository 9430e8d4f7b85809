//! A script lists the clients' actions. It is recorded in one run and replayed in others, so that failures can be
//! shrunk.
//!
//! A random client changes all its later requests as soon as one response differs. In a script, each request has a
//! fixed time, member and content, so removing one request does not change the others.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::LeaseId;
use quorate_core::request::{Compare, CompareResult, CompareTarget, KeyRange, RangeRequest, RequestOp};
use quorate_jepsen::history::Op;
use quorate_member::rpc::Rpc;

use crate::devices::name::Name;
use crate::devices::time::{MICROS_EXPECTED, Nanos, parse_micros};
use crate::plan::schedule::aim::parse_member;
use crate::plan::schedule::file::Span;
use crate::plan::workload::Token;
use crate::plan::workload::client::{ClientRequest, lease_request};
use crate::plan::workload::credentials::Credentials;
use crate::plan::workload::operator::Task;
use crate::plan::workload::watcher::Watcher;
use crate::plan::{recorded, wire};

/// One action of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientAction {
    /// The time of the action, rounded to microseconds. The action is delayed if the client's previous call is still in
    /// flight.
    pub at: Nanos,
    /// A client of keys for an [`ActionKind::Request`], otherwise a client of watches.
    pub client: usize,
    /// What it does.
    pub kind: ActionKind,
}

/// What a client does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ActionKind {
    /// Sends a request.
    Request {
        /// The member.
        member: usize,
        /// How long the client waits for the response.
        patience: Nanos,
        /// The authentication token.
        token_choice: TokenChoice,
        /// The method.
        rpc: Rpc,
        /// The request, encoded.
        bytes: Bytes,
    },
    /// Opens a watch stream in place of its current one. Its watchers continue where they were.
    Watch {
        /// The member.
        member: usize,
        /// New watchers, each an encoded `WatchCreateRequest`.
        new: Vec<Bytes>,
    },
    /// Creates watchers on its stream.
    WatchMore {
        /// Each an encoded `WatchCreateRequest`.
        new: Vec<Bytes>,
    },
    /// Cancels a watcher on its stream.
    CancelWatch {
        /// The watcher's ID there.
        id: i64,
    },
    /// Sends a `WatchProgressRequest` on its stream.
    Progress,
}

/// The authentication token that a client sends with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TokenChoice {
    /// No token.
    None,
    /// The last token that the client got, if it has one.
    Latest,
    /// This text.
    Fixed(Token),
}

impl TokenChoice {
    /// The choice that makes a client with these `credentials` send `token`.
    #[must_use]
    pub(crate) fn of(token: Option<&Token>, credentials: Option<&Credentials>) -> Self {
        match token {
            None => Self::None,
            Some(token) if credentials.and_then(Credentials::token) == Some(token) => Self::Latest,
            Some(token) => Self::Fixed(token.clone()),
        }
    }

    /// The token to send.
    #[must_use]
    pub(crate) fn token(&self, credentials: Option<&Credentials>) -> Option<Token> {
        match self {
            Self::None => None,
            Self::Latest => credentials.and_then(Credentials::token).cloned(),
            Self::Fixed(token) => Some(token.clone()),
        }
    }
}

/// What a request asks for.
#[derive(Clone, Debug)]
pub(crate) enum RequestKind {
    /// An operation on keys or leases, or a background task.
    Task(Task),
    /// A keep-alive of a lease.
    KeepAlive(LeaseId),
    /// The remaining TTL of a lease.
    TimeToLive(LeaseId),
}

impl RequestKind {
    /// The request as a simulated client sends it.
    fn encode(self) -> Bytes {
        let request = match self {
            Self::Task(Task::Op(op)) => return wire::encode(&op).1,
            Self::Task(Task::Background(task)) => ClientRequest::Background(task),
            Self::KeepAlive(lease) => ClientRequest::KeepAlive(lease),
            Self::TimeToLive(lease) => ClientRequest::TimeToLive(lease),
        };
        lease_request(&request).expect("not an operation").1
    }
}

/// The methods that a script may name.
const METHODS: [Rpc; 34] = [
    Rpc::Range,
    Rpc::Put,
    Rpc::DeleteRange,
    Rpc::Txn,
    Rpc::Compact,
    Rpc::LeaseGrant,
    Rpc::LeaseRevoke,
    Rpc::LeaseTimeToLive,
    Rpc::LeaseLeases,
    Rpc::LeaseKeepAlive,
    Rpc::Authenticate,
    Rpc::AuthStatus,
    Rpc::AuthEnable,
    Rpc::AuthDisable,
    Rpc::UserAdd,
    Rpc::UserDelete,
    Rpc::UserChangePassword,
    Rpc::UserGrantRole,
    Rpc::UserRevokeRole,
    Rpc::UserGet,
    Rpc::UserList,
    Rpc::RoleAdd,
    Rpc::RoleDelete,
    Rpc::RoleGrantPermission,
    Rpc::RoleRevokePermission,
    Rpc::RoleGet,
    Rpc::RoleList,
    Rpc::Alarm,
    Rpc::HashKv,
    Rpc::Defragment,
    Rpc::SetQuota,
    Rpc::RemoveQuota,
    Rpc::ListQuotas,
    Rpc::SetOverrides,
];

/// Whether a line of a schedule file is a client action.
#[must_use]
pub(crate) fn is_client_action(line: &str) -> bool {
    matches!(line.split_whitespace().nth(1), Some("ask" | "watch" | "watch-more" | "cancel-watch" | "progress"))
}

impl ClientAction {
    /// Returns a readable description of the action.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        match &self.kind {
            ActionKind::Request { rpc, bytes, .. } => describe(*rpc, bytes),
            ActionKind::Watch { new, .. } if new.is_empty() => "watches again".into(),
            ActionKind::Watch { new, .. } | ActionKind::WatchMore { new } => {
                let watchers: Vec<String> = new.iter().map(describe_watcher).collect();
                format!("watches {}", watchers.join(", "))
            }
            ActionKind::CancelWatch { id } => format!("cancels watcher {id}"),
            ActionKind::Progress => "asks for progress".into(),
        }
    }
}

impl fmt::Display for ClientAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, client, kind } = self;
        write!(f, "{} ", Span(*at))?;
        match kind {
            ActionKind::Request { member, patience, token_choice, rpc, bytes } => {
                let (member, patience) = (Name(*member), Span(*patience));
                write!(f, "ask client={client} member={member} patience={patience} ")?;
                match token_choice {
                    TokenChoice::None => {}
                    TokenChoice::Latest => write!(f, "token=own ")?,
                    TokenChoice::Fixed(token) => write!(f, "token={} ", Hex(token.as_bytes()))?,
                }
                write!(f, "{rpc:?}={}", Hex(bytes))
            }
            ActionKind::Watch { member, new } => {
                write!(f, "watch client={client} member={}", Name(*member))?;
                new.iter().try_for_each(|create| write!(f, " new={}", Hex(create)))
            }
            ActionKind::WatchMore { new } => {
                write!(f, "watch-more client={client}")?;
                new.iter().try_for_each(|create| write!(f, " new={}", Hex(create)))
            }
            ActionKind::CancelWatch { id } => write!(f, "cancel-watch client={client} id={id}"),
            ActionKind::Progress => write!(f, "progress client={client}"),
        }
    }
}

/// Why a line is not a client action.
#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error("expected name=value, found {0}")]
    NoValue(String),
    #[error("{0} is not {1}")]
    Invalid(String, &'static str),
    #[error("{0} is not a valid {1:?} request")]
    Request(String, Rpc),
    #[error("{word}: {reason}")]
    Watch { word: String, reason: String },
    #[error("{word}: a simulated client would send {sent} instead")]
    Changed { word: String, sent: String },
    #[error("{verb} has no {name}=")]
    UnknownName { verb: String, name: String },
    #[error("unknown client action {0}")]
    UnknownVerb(String),
    #[error("{0}= is given twice")]
    Twice(String),
    #[error("no {0}")]
    Missing(&'static str),
}

impl FromStr for ClientAction {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        Self::parse(line).map_err(|error| error.to_string())
    }
}

impl ClientAction {
    fn parse(line: &str) -> Result<Self, ParseError> {
        // A comment begins with a word. Inside a word, `#` is an error.
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let at = span(words.next().unwrap_or_default())?;
        let verb = words.next().unwrap_or_default();
        let (mut client, mut member, mut patience, mut request, mut new) = (None, None, None, None, Vec::new());
        let (mut token_choice, mut id) = (None, None);
        for word in words {
            let (name, value) = word.split_once('=').ok_or_else(|| ParseError::NoValue(word.into()))?;
            let number = || value.parse::<usize>().map_err(|_| ParseError::Invalid(word.into(), "a number"));
            let twice = match name {
                "client" => client.replace(number()?).is_some(),
                "member" if matches!(verb, "ask" | "watch") => {
                    let named =
                        parse_member(value).ok_or_else(|| ParseError::Invalid(word.into(), "a member such as m1"));
                    member.replace(named?).is_some()
                }
                "patience" if verb == "ask" => patience.replace(span(value)?).is_some(),
                "token" if verb == "ask" && value == "own" => token_choice.replace(TokenChoice::Latest).is_some(),
                "token" if verb == "ask" => {
                    let token = String::from_utf8(unhex(value)?.to_vec())
                        .map_err(|_| ParseError::Invalid(value.into(), "UTF-8 text"))?;
                    token_choice.replace(TokenChoice::Fixed(token.into())).is_some()
                }
                "id" if verb == "cancel-watch" => {
                    id.replace(value.parse().map_err(|_| ParseError::Invalid(word.into(), "a number"))?).is_some()
                }
                "new" if matches!(verb, "watch" | "watch-more") => {
                    let create = unhex(value)?;
                    let watcher = Watcher::from_create(create.clone())
                        .map_err(|error| ParseError::Watch { word: word.into(), reason: error.to_string() })?;
                    check_unchanged(word, &create, &watcher.create().encode_to_vec())?;
                    new.push(create);
                    false
                }
                _ => {
                    let method = METHODS.iter().find(|method| verb == "ask" && format!("{method:?}") == name);
                    let rpc = method.ok_or_else(|| ParseError::UnknownName { verb: verb.into(), name: name.into() })?;
                    let bytes = unhex(value)?;
                    let decoded =
                        decode_request(*rpc, &bytes).ok_or_else(|| ParseError::Request(value.into(), *rpc))?;
                    check_unchanged(word, &bytes, &decoded.encode())?;
                    request.replace((*rpc, bytes)).is_some()
                }
            };
            if twice {
                return Err(ParseError::Twice(name.into()));
            }
        }
        let client = client.ok_or(ParseError::Missing("client="))?;
        let kind = match verb {
            "ask" => {
                let (rpc, bytes) = request.ok_or(ParseError::Missing("request"))?;
                let (member, patience) =
                    (member.ok_or(ParseError::Missing("member="))?, patience.ok_or(ParseError::Missing("patience="))?);
                ActionKind::Request {
                    member,
                    patience,
                    token_choice: token_choice.unwrap_or(TokenChoice::None),
                    rpc,
                    bytes,
                }
            }
            "watch" => ActionKind::Watch { member: member.ok_or(ParseError::Missing("member="))?, new },
            "watch-more" => ActionKind::WatchMore { new },
            "cancel-watch" => ActionKind::CancelWatch { id: id.ok_or(ParseError::Missing("id="))? },
            "progress" => ActionKind::Progress,
            other => return Err(ParseError::UnknownVerb(other.into())),
        };
        Ok(Self { at, client, kind })
    }
}

/// Decodes a request; `None` if it is not one that clients send.
#[must_use]
pub(crate) fn decode_request(rpc: Rpc, bytes: &Bytes) -> Option<RequestKind> {
    Some(match rpc {
        Rpc::LeaseKeepAlive => {
            RequestKind::KeepAlive(LeaseId(pb::LeaseKeepAliveRequest::decode(bytes.clone()).ok()?.id))
        }
        Rpc::LeaseTimeToLive => {
            RequestKind::TimeToLive(LeaseId(pb::LeaseTimeToLiveRequest::decode(bytes.clone()).ok()?.id))
        }
        _ => match recorded::operation(rpc, bytes) {
            Some(op) => RequestKind::Task(Task::Op(op)),
            None => RequestKind::Task(Task::Background(recorded::background_task(rpc, bytes)?)),
        },
    })
}

/// Checks that a scripted request survives being decoded and encoded again, which clients do before they send it.
fn check_unchanged(word: &str, written: &[u8], sent: &[u8]) -> Result<(), ParseError> {
    if written == sent { Ok(()) } else { Err(ParseError::Changed { word: word.into(), sent: Hex(sent).to_string() }) }
}

fn span(text: &str) -> Result<Nanos, ParseError> {
    parse_micros(text).ok_or_else(|| ParseError::Invalid(text.into(), MICROS_EXPECTED))
}

struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

fn unhex(text: &str) -> Result<Bytes, ParseError> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let pair = |pair: &[u8]| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    };
    text.as_bytes()
        .chunks(2)
        .map(pair)
        .collect::<Option<Vec<u8>>>()
        .map(Bytes::from)
        .ok_or(ParseError::Invalid(text.into(), "hex"))
}

/// A request as text, as close as possible to a command line of etcdctl.
#[must_use]
pub(crate) fn describe(rpc: Rpc, bytes: &Bytes) -> String {
    let op = match decode_request(rpc, bytes) {
        Some(RequestKind::Task(Task::Op(op))) => op,
        Some(RequestKind::Task(Task::Background(task))) => return task.describe(),
        Some(RequestKind::KeepAlive(lease)) => return format!("lease keep-alive {}", lease.0),
        Some(RequestKind::TimeToLive(lease)) => return format!("lease timetolive {}", lease.0),
        None => return format!("{rpc:?}"),
    };
    match &op {
        Op::Put(put) => describe_op(&RequestOp::Put(put.clone())),
        Op::DeleteRange(delete) => describe_op(&RequestOp::DeleteRange(delete.clone())),
        Op::Range(range) => describe_op(&RequestOp::Range(range.clone())),
        Op::Txn(txn) => describe_op(&RequestOp::Txn(txn.clone())),
        Op::Compact(revision) => format!("compact {revision}"),
        Op::LeaseGrant { id: None, ttl } => format!("lease grant {ttl}"),
        Op::LeaseGrant { id: Some(id), ttl } => format!("lease grant {ttl} as {}", id.0),
        Op::LeaseRevoke(id) => format!("lease revoke {}", id.0),
        Op::Restore(_) => "restore".into(),
    }
}

fn describe_op(op: &RequestOp) -> String {
    match op {
        RequestOp::Put(put) => {
            let lease = put.lease.map_or(String::new(), |lease| format!(" lease={}", lease.0));
            let keeps = [(put.ignore_value, " ignore-value"), (put.ignore_lease, " ignore-lease")];
            let keeps: String = keeps.iter().filter(|(on, _)| *on).map(|(_, text)| *text).collect();
            format!("put {} {}{lease}{keeps}", text(&put.key.0), text(&put.value.0))
        }
        RequestOp::DeleteRange(delete) => format!("del {}", describe_keys(&delete.range)),
        RequestOp::Range(range) => format!("get {}{}", describe_keys(&range.range), describe_range(range)),
        RequestOp::Txn(txn) => {
            let list = |ops: &[RequestOp]| ops.iter().map(describe_op).collect::<Vec<_>>().join("; ");
            let compares: Vec<String> = txn.compare.iter().map(describe_compare).collect();
            format!(
                "txn if {{{}}} then {{{}}} else {{{}}}",
                compares.join("; "),
                list(&txn.success),
                list(&txn.failure)
            )
        }
    }
}

fn describe_range(range: &RangeRequest) -> String {
    let mut said = String::new();
    let mut say = |on: bool, text: String| {
        if on {
            said.push(' ');
            said.push_str(&text);
        }
    };
    say(range.revision.is_some(), format!("rev={}", range.revision.map_or(0, |revision| revision.0)));
    say(range.limit > 0, format!("limit={}", range.limit));
    say(range.serializable, "serializable".into());
    say(range.keys_only, "keys-only".into());
    say(range.count_only, "count-only".into());
    said
}

fn describe_compare(compare: &Compare) -> String {
    let target = match &compare.target {
        CompareTarget::Version(version) => format!("version {version}"),
        CompareTarget::Create(revision) => format!("create {revision}"),
        CompareTarget::Mod(revision) => format!("mod {revision}"),
        CompareTarget::Value(value) => format!("value {}", text(&value.0)),
        CompareTarget::Lease(lease) => format!("lease {lease}"),
        CompareTarget::Unknown => "?".into(),
    };
    let relation = match compare.result {
        CompareResult::Equal => "=",
        CompareResult::Greater => ">",
        CompareResult::Less => "<",
        CompareResult::NotEqual => "!=",
        CompareResult::Unknown => "?",
    };
    format!("{} {relation} {target}", describe_keys(&compare.range))
}

fn describe_keys(range: &KeyRange) -> String {
    match range {
        KeyRange::Key(key) => text(&key.0),
        KeyRange::Bounded { start, end } => format!("[{}, {})", text(&start.0), text(&end.0)),
        KeyRange::From(start) if start[..] == [0] => "(all keys)".into(),
        KeyRange::From(start) => format!("[{}, ..)", text(&start.0)),
    }
}

fn describe_watcher(create: &Bytes) -> String {
    let Ok(create) = pb::WatchCreateRequest::decode(create.clone()) else { return "?".into() };
    let from = match create.start_revision {
        0 => "now".into(),
        revision => revision.to_string(),
    };
    format!("{} from {from}", describe_keys(&wire::keys_of(create.key, create.range_end)))
}

/// A key or value as text; only the beginning of a long one.
pub(crate) fn text(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(24)];
    let dots = if shown.len() < bytes.len() { format!("... ({} bytes)", bytes.len()) } else { String::new() };
    format!("{}{dots}", shown.escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::MICRO;
    use crate::plan::workload::client::read_all;

    #[test]
    fn a_script_survives_being_printed_and_parsed() {
        let (rpc, bytes) = wire::encode(&read_all());
        let create = pb::WatchCreateRequest { key: "k".into(), start_revision: 7, ..Default::default() };
        let kinds = [
            ActionKind::Request {
                member: 2,
                patience: 5 * MICRO,
                token_choice: TokenChoice::Latest,
                rpc,
                bytes: bytes.clone(),
            },
            ActionKind::Request {
                member: 2,
                patience: 0,
                token_choice: TokenChoice::Fixed("t.1".into()),
                rpc,
                bytes: bytes.clone(),
            },
            ActionKind::Request { member: 2, patience: 0, token_choice: TokenChoice::None, rpc, bytes },
            ActionKind::Watch { member: 1, new: Vec::new() },
            ActionKind::Watch { member: 1, new: vec![create.encode_to_vec().into(); 2] },
            ActionKind::WatchMore { new: vec![create.encode_to_vec().into()] },
            ActionKind::CancelWatch { id: 2 },
            ActionKind::Progress,
        ];
        for kind in kinds {
            let action = ClientAction { at: 3 * MICRO, client: 4, kind };
            let line = action.to_string();
            assert!(is_client_action(&line));
            assert_eq!(format!("{line} # {}", action.describe()).parse(), Ok(action), "{line}");
        }
    }

    #[test]
    fn errors_name_the_wrong_word() {
        let wrong = [
            ("5us ask client=1 member=1 patience=1us", "no request"),
            ("5us ask client=1 member=1 patience=1us fry=00", "ask has no fry="),
            ("5us ask client=1 member=1 patience=1us Put=0", "0 is not hex"),
            ("5us ask client=1 member=1 patience=1us Put=ff", "ff is not a valid Put request"),
            ("5us ask client=1 member=1 patience=1us Put=0a016b#1201", "0a016b#1201 is not hex"),
            // A physical compaction, a request with an unknown field, and a watcher with an unknown filter.
            (
                "5us ask client=1 member=1 patience=1us Compact=08021001",
                "Compact=08021001: a simulated client would send 0802 instead",
            ),
            (
                "5us ask client=1 member=1 patience=1us Put=0a016b7801",
                "Put=0a016b7801: a simulated client would send 0a016b instead",
            ),
            (
                "5us watch-more client=1 new=0a016b2a0107",
                "new=0a016b2a0107: a simulated client would send 0a016b instead",
            ),
            ("5us ask client=1 member=1 patience=1us Alarm=0802", "0802 is not a valid Alarm request"),
            ("5us watch client=1 client=1 member=2", "client= is given twice"),
            ("5us progress member=1", "progress has no member="),
            ("soon progress client=1", "soon is not a duration such as 1.5s, 20ms or 500us, in whole microseconds"),
        ];
        for (line, because) in wrong {
            assert_eq!(line.parse::<ClientAction>(), Err(because.into()), "{line}");
        }
    }
}
