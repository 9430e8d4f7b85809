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
use crate::differential::messages::{Message, Received};

struct Stream {
    member: usize,
    send: mpsc::UnboundedSender<pb::WatchRequest>,
    /// Messages that have arrived and have not been compared yet.
    queue: Arc<Mutex<Vec<Message>>>,
}

/// The open streams, by number.
#[derive(Default)]
pub(crate) struct Streams {
    open: BTreeMap<usize, Stream>,
    received: Received,
}

impl Streams {
    /// Opens stream `number` at `member`.
    pub(crate) fn open(&mut self, number: usize, member: usize, channel: &Channel, token: Option<&str>) {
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
        self.open.insert(number, Stream { member, send, queue });
    }

    /// Sends on stream `number`, if it is open.
    pub(crate) fn send(&self, number: usize, request: pb::WatchRequest) {
        if let Some(stream) = self.open.get(&number) {
            let _ = stream.send.send(request); // if the server has ended the stream, its last message says so
        }
    }

    /// Waits until stream `number` has more than `before` answers, or for `timeout`.
    pub(crate) async fn wait_for_answer(&self, number: usize, before: usize, timeout: Duration) {
        let began = Instant::now();
        while self.answers(number) == before && began.elapsed() < timeout {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the number of answers (messages without events) in the queue of stream `number`.
    pub(crate) fn answers(&self, number: usize) -> usize {
        let Some(stream) = self.open.get(&number) else { return 0 };
        let queue = stream.queue.lock().expect("nobody panics with it");
        let is_answer = |message: &&Message| match message {
            Message::Response(response) => response.events.is_empty(),
            Message::End(_) => true,
        };
        queue.iter().filter(is_answer).count()
    }

    /// Closes stream `number`. Messages that arrive later are not compared.
    pub(crate) fn close(&mut self, number: usize) {
        self.open.remove(&number);
        self.received.retain(|(stream, _), _| *stream != number);
    }

    /// Returns the messages received since [`Streams::clear`], with normalised identities.
    pub(crate) fn received(&mut self, identities: &mut Identities) -> &Received {
        for (number, stream) in &self.open {
            for mut message in std::mem::take(&mut *stream.queue.lock().expect("nobody panics with it")) {
                let mut watcher = -1;
                if let Message::Response(response) = &mut message {
                    watcher = response.watch_id;
                    if let Some(header) = &mut response.header {
                        identities.header(stream.member, header);
                    }
                    for event in &mut response.events {
                        identities.kvs(event.kv.as_mut_slice());
                        identities.kvs(event.prev_kv.as_mut_slice());
                    }
                }
                self.received.entry((*number, watcher)).or_default().push(message);
            }
        }
        &self.received
    }

    /// Discards the messages received so far, after they have been compared.
    pub(crate) fn clear(&mut self) {
        self.received.clear();
    }
}
