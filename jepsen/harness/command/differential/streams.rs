//! The watch streams of one cluster, and what they have received since they were last compared.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

use crate::api::{Refusal, authenticated};
use crate::differential::identities::Identities;

/// The messages of each watcher on a stream, in order. Messages that belong to no watcher have watcher ID -1.
pub(crate) type Received = BTreeMap<i64, Vec<Message>>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    Response(Box<pb::WatchResponse>),
    /// The server ended the stream.
    End(Result<(), Refusal>),
}

impl Message {
    /// Returns the watcher and the revision, if this is a progress notification.
    pub(crate) fn progress(&self) -> Option<(i64, i64)> {
        let Self::Response(it) = self else { return None };
        (it.events.is_empty() && !it.created && !it.canceled).then_some((it.watch_id, it.header?.revision))
    }
}

struct Stream {
    member: usize,
    /// [`Identities::first_term`] when the stream was opened.
    term: Option<u64>,
    send: mpsc::UnboundedSender<pb::WatchRequest>,
    /// Messages that have arrived and are not normalised yet.
    queue: Arc<Mutex<Vec<Message>>>,
    /// Normalised messages that have not been compared yet.
    received: Received,
    compared: Received,
}

/// The open streams, by number.
#[derive(Default)]
pub(crate) struct Streams {
    open: BTreeMap<usize, Stream>,
}

impl Streams {
    /// Opens stream `number` at `member`, whose terms count from `term`.
    pub(crate) fn open(
        &mut self,
        number: usize,
        member: usize,
        term: Option<u64>,
        channel: &Channel,
        token: Option<&str>,
    ) {
        let (send, receive) = mpsc::unbounded_channel();
        let queue = Arc::new(Mutex::new(Vec::new()));
        let mut client = pb::watch_client::WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let requests = authenticated(token, UnboundedReceiverStream::new(receive));
        let filled = Arc::clone(&queue);
        tokio::spawn(async move {
            let push = |message| filled.lock().expect("nobody panics with it").push(message);
            let end = async {
                let mut stream = client.watch(requests).await?.into_inner();
                while let Some(response) = stream.next().await {
                    push(Message::Response(Box::new(response?)));
                }
                Ok::<(), tonic::Status>(())
            };
            let end = end.await.map_err(Refusal::from);
            push(Message::End(end));
        });
        self.open
            .insert(number, Stream { member, term, send, queue, received: Received::new(), compared: Received::new() });
    }

    /// Sends on stream `number`, if it is open.
    pub(crate) fn send(&self, number: usize, request: pb::WatchRequest) {
        if let Some(stream) = self.open.get(&number) {
            let _ = stream.send.send(request); // if the server has ended the stream, its last message says so
        }
    }

    /// Waits until stream `number` has `count` matching messages in its queue, or for `timeout`.
    pub(crate) async fn wait_for(
        &self,
        number: usize,
        count: usize,
        timeout: Duration,
        matches: impl Fn(&Message) -> bool,
    ) {
        let began = Instant::now();
        while self.open.contains_key(&number) && self.count(number, &matches) < count && began.elapsed() < timeout {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the number of matching messages in the queue of stream `number`.
    pub(crate) fn count(&self, number: usize, matches: impl Fn(&Message) -> bool) -> usize {
        let Some(stream) = self.open.get(&number) else { return 0 };
        stream.queue.lock().expect("nobody panics with it").iter().filter(|message| matches(message)).count()
    }

    /// Closes stream `number`, and returns its messages that have been compared.
    pub(crate) fn close(&mut self, number: usize) -> Received {
        self.open.remove(&number).map(|stream| stream.compared).unwrap_or_default()
    }

    /// Returns each stream's messages since [`Streams::mark_compared`], with normalised identities.
    pub(crate) fn received(&mut self, identities: &mut Identities) -> BTreeMap<usize, &Received> {
        for stream in self.open.values_mut() {
            for mut message in std::mem::take(&mut *stream.queue.lock().expect("nobody panics with it")) {
                let mut watcher = -1;
                if let Message::Response(response) = &mut message {
                    watcher = response.watch_id;
                    if let Some(header) = &mut response.header {
                        identities.header_since(stream.member, stream.term, header);
                    }
                    for event in &mut response.events {
                        identities.kvs(event.kv.as_mut_slice());
                        identities.kvs(event.prev_kv.as_mut_slice());
                    }
                }
                let messages = stream.received.entry(watcher).or_default();
                // A timer decides how often a periodic notification repeats.
                if watcher == -1 || message.progress().is_none() || messages.last() != Some(&message) {
                    messages.push(message);
                }
            }
        }
        self.open.iter().map(|(number, stream)| (*number, &stream.received)).collect()
    }

    /// Records that the messages returned by [`Streams::received`] have been compared.
    pub(crate) fn mark_compared(&mut self) {
        for stream in self.open.values_mut() {
            for (watcher, messages) in std::mem::take(&mut stream.received) {
                stream.compared.entry(watcher).or_default().extend(messages);
            }
        }
    }
}
