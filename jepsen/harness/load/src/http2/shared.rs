//! Lets the tasks of a `LocalSet` share one connection of the minimal client.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchResponse,
};
use quorate_cli::failure::Failure;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tonic::Status;

use super::{Connection, Received};

/// A connection that stays open until its `LocalSet` is dropped. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SharedConnection(Rc<RefCell<State>>);

#[derive(Debug)]
struct State {
    connection: Connection,
    callers: HashMap<usize, Caller>,
    calls_started: usize,
    /// Wakes the task that reads and writes the socket. That task runs after the tasks that are already runnable, so
    /// their calls leave in one write.
    waker: Option<Waker>,
    is_closed: bool,
}

/// Where the responses to a call go. Dropping it tells the caller that the connection was closed.
#[derive(Debug)]
enum Caller {
    Unary(oneshot::Sender<Result<Bytes, Status>>),
    Streaming(mpsc::UnboundedSender<Result<Option<Bytes>, Status>>),
}

impl SharedConnection {
    /// Connects to `host:port`.
    pub(crate) async fn open(endpoint: &str) -> Result<Self, Failure> {
        let connection = Connection::open(endpoint).await;
        let connection = connection.map_err(|error| Failure::bad_connection(format!("{endpoint}: {error}")))?;
        let state = State { connection, callers: HashMap::new(), calls_started: 0, waker: None, is_closed: false };
        let state = Rc::new(RefCell::new(state));
        let (served, mut received) = (Rc::clone(&state), Vec::new());
        spawn_local(poll_fn(move |cx| served.borrow_mut().poll(cx, &mut received)));
        Ok(Self(state))
    }

    pub(crate) async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Status> {
        decode(self.call("/etcdserverpb.KV/Txn", request).await?)
    }

    pub(crate) async fn put(&self, request: &PutRequest) -> Result<PutResponse, Status> {
        decode(self.call("/etcdserverpb.KV/Put", request).await?)
    }

    pub(crate) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        decode(self.call("/etcdserverpb.KV/Range", request).await?)
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<CompactionResponse, Status> {
        decode(self.call("/etcdserverpb.KV/Compact", &CompactionRequest { revision, physical: false }).await?)
    }

    /// Grants a lease of `ttl` seconds, and returns its ID.
    pub(crate) async fn grant(&self, ttl: i64) -> Result<i64, Status> {
        let response = self.call("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl, id: 0 }).await?;
        decode(response).map(|response: LeaseGrantResponse| response.id)
    }

    /// Opens a watch stream that requires a leader.
    pub(crate) fn watch(&self) -> (Requests, Responses<WatchResponse>) {
        self.stream("/etcdserverpb.Watch/Watch", &[("hasleader", "true")])
    }

    /// Opens a stream for lease renewals.
    pub(crate) fn keep_alive(&self) -> (Requests, Responses<LeaseKeepAliveResponse>) {
        self.stream("/etcdserverpb.Lease/LeaseKeepAlive", &[])
    }

    /// Makes a unary call, and returns the encoded response.
    pub(crate) async fn call(&self, path: &'static str, request: &impl Message) -> Result<Bytes, Status> {
        let (sender, response) = oneshot::channel();
        self.0.borrow_mut().write(|state| {
            let number = state.add(Caller::Unary(sender));
            state.connection.call(number, path, request);
        });
        response.await.unwrap_or_else(|_| Err(closed()))
    }

    fn stream<T>(&self, path: &'static str, metadata: &[(&str, &str)]) -> (Requests, Responses<T>) {
        let (sender, messages) = mpsc::unbounded_channel();
        let mut stream = 0;
        self.0.borrow_mut().write(|state| {
            let number = state.add(Caller::Streaming(sender));
            stream = state.connection.start(number, path, metadata);
        });
        (Requests { connection: self.clone(), stream }, Responses { messages, response: PhantomData })
    }
}

impl State {
    /// Lets `output` add to the connection's output, unless the connection is closed.
    fn write(&mut self, output: impl FnOnce(&mut Self)) {
        if !self.is_closed {
            output(self);
            self.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Returns the number for a new call.
    fn add(&mut self, caller: Caller) -> usize {
        self.calls_started += 1;
        self.callers.insert(self.calls_started, caller);
        self.calls_started
    }

    /// Sends requests and delivers responses until the connection is closed.
    fn poll(&mut self, cx: &mut Context<'_>, received: &mut Vec<Received>) -> Poll<()> {
        while let Poll::Ready(outcome) = self.connection.poll_receive(cx, received) {
            received.drain(..).for_each(|received| self.deliver(received));
            if outcome.is_err() {
                self.is_closed = true;
                self.callers.clear();
                return Poll::Ready(());
            }
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Passes a response to its caller, who may have stopped waiting.
    fn deliver(&mut self, received: Received) {
        let (number, outcome) = match received {
            Received::Message(number, message) => (number, Ok(Some(message))),
            Received::End(number) => (number, self.connection.failures.remove(&number).map_or(Ok(None), Err)),
        };
        match self.callers.remove(&number) {
            Some(Caller::Unary(sender)) => {
                let missing = || Status::internal("the call ended without a response");
                let _ = sender.send(outcome.and_then(|message| message.ok_or_else(missing)));
            }
            Some(Caller::Streaming(sender)) => {
                let continues = matches!(outcome, Ok(Some(_)));
                if sender.send(outcome).is_ok() && continues {
                    self.callers.insert(number, Caller::Streaming(sender));
                }
            }
            None => {}
        }
    }
}

/// The sending half of a stream. It ignores the stream's flow-control window, so it suits only small, occasional requests.
#[derive(Debug)]
pub(crate) struct Requests {
    connection: SharedConnection,
    stream: u32,
}

impl Requests {
    /// Sends `request`, unless the stream has ended.
    pub(crate) fn send(&self, request: &impl Message) {
        self.connection.0.borrow_mut().write(|State { connection, .. }| {
            if connection.calls.contains_key(&self.stream) {
                connection.send(self.stream, request, 0);
            }
        });
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub(crate) struct Responses<T> {
    messages: mpsc::UnboundedReceiver<Result<Option<Bytes>, Status>>,
    response: PhantomData<T>,
}

impl<T: Message + Default> Responses<T> {
    /// Returns the next response, or `None` if the server has ended the stream without an error.
    pub(crate) async fn message(&mut self) -> Result<Option<T>, Status> {
        self.messages.recv().await.ok_or_else(closed)??.map(decode).transpose()
    }
}

fn decode<T: Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}

fn closed() -> Status {
    Status::unavailable("the connection was closed")
}
