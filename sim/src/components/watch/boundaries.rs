//! Runs the watch hub with a stream, and compares the boundaries, headers and order of the messages with etcd's.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::command::Command;
use quorate_core::rng::Rng;
use quorate_core::watch::{Config, Input, Output, Response, WatchHub};
use quorate_core::{Instant, Revision, StreamId, Term};
use quorate_member::service::watch::{Encoder, Stream};

use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;
use crate::plan::wire;

const STREAM: StreamId = StreamId(1);

/// A message with events: its watcher, the revision in its header, and the revisions of its events.
type Message = (i64, i64, Vec<i64>);

/// A hub, and a client that reads everything after each step.
struct Client<'a> {
    member: &'a mut Standalone,
    hub: WatchHub,
    /// The first stream writes its messages directly, and the second queues them. They must agree.
    streams: [Stream; 2],
    encoder: Encoder,
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let ring_bytes = one_of(rng, &[0, 20_000, 1 << 20]);
    let mut client = Client::new(&mut member, 1 << 20, ring_bytes)?;
    (0..3).try_for_each(|watch| client.create(0, watch == 1).map(drop))?;
    let (revisions, messages) = client.write(2 + rng.below(9))?;
    let in_turn = revisions.flat_map(|at| (0..3).map(move |watch| (watch, at, vec![at])));
    same!("the messages of three synced watchers", messages, Vec::from_iter(in_turn));

    // The burst fills this stream.
    let mut client = Client::new(&mut member, one_of(rng, &[2_000, 10_000]), ring_bytes)?;
    client.create(0, false)?;
    let (burst, mut messages) = client.write(1_200)?;
    messages.truncate(1_000);
    let singles = burst.clone().take(1_000).map(|at| (0, at, vec![at]));
    same!("the first messages of a burst", messages, Vec::from_iter(singles));

    let history = Vec::from_iter(burst.end - one_of(rng, &[700, 1_000, 1_001, 1_200])..burst.end);
    let batches = history.chunks(1_000).map(|batch| (1, burst.end - 1, batch.to_vec()));
    same!("the messages of a catch-up", client.create(history[0], false)?, Vec::from_iter(batches));
    Ok(())
}

impl<'a> Client<'a> {
    fn new(member: &'a mut Standalone, stream_bytes_max: u64, ring_bytes_max: u64) -> Outcome<Self> {
        // A batch of 1,000 revisions takes several passes.
        let (progress_interval, history_bytes_max) = (Duration::from_secs(1), 70_000);
        let config = Config { progress_interval, stream_bytes_max, ring_bytes_max, history_bytes_max, seed: 0 };
        let hub = WatchHub::new(config, member.model.revision(), member.model.compacted());
        let encoder = Encoder::new(member.settings.responder, u64::MAX);
        let mut client = Self { member, hub, streams: [STREAM; 2].map(Stream::new), encoder };
        client.run(Input::Open(STREAM)).map(|_| client)
    }

    fn create(&mut self, start_revision: i64, prev_kv: bool) -> Outcome<Vec<Message>> {
        let create = pb::WatchCreateRequest { key: "a".into(), start_revision, prev_kv, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let [input, _] = self.streams.each_mut().map(|stream| stream.request(request.clone(), None));
        self.run(input.ok_or("a create request is ignored")?)
    }

    /// Publishes `count` puts together. Returns their revisions, and the resulting messages.
    fn write(&mut self, count: u64) -> Outcome<(Range<i64>, Vec<Message>)> {
        let from = self.member.model.revision().next();
        (0..count).try_for_each(|_| self.member.prepare(Command::Put(put("a", "v"))))?;
        let view = self.member.store.view();
        let (revision, compacted) = (view.revision(), view.compacted());
        let history = view.history(&self.member.rows, from, Revision(i64::MAX), u64::MAX, false);
        let (events, _) = succeeds("reading events", history)?;
        Ok((from.0..revision.next().0, self.run(Input::Published { revision, compacted, events })?))
    }

    /// Runs the hub until no watcher is behind.
    fn run(&mut self, input: Input) -> Outcome<Vec<Message>> {
        let (mut inputs, mut outputs, mut messages) = (VecDeque::from([input]), Vec::new(), Vec::new());
        for _ in 0..10_000 {
            if inputs.is_empty() && self.hub.counts().lagging == 0 {
                return Ok(messages);
            }
            self.hub.step(Instant(0), inputs.pop_front().unwrap_or(Input::Wake), self.member, &mut outputs);
            for output in outputs.drain(..) {
                match output {
                    Output::Send(_, response) => {
                        inputs.push_back(Input::Taken(STREAM, response.bytes()));
                        messages.extend(self.encode(response)?);
                    }
                    Output::ReadHistory { job, from, through, bytes_max, previous } => {
                        let history =
                            self.member.store.view().history(&self.member.rows, from, through, bytes_max, previous);
                        let (events, through) = succeeds("reading events", history)?;
                        inputs.push_back(Input::History { job, through, events });
                    }
                }
            }
        }
        Err("the watchers never catch up".into())
    }

    fn encode(&mut self, response: Response) -> Outcome<Vec<Message>> {
        let ([direct, queueing], mut written) = (&mut self.streams, Vec::new());
        let Ok(()) = direct.write(&mut self.encoder, Term(7), response.clone(), |length, encode| {
            let mut message = Vec::new();
            while message.len() < length {
                encode(&mut message);
            }
            written.push(message);
            Ok::<_, Infallible>(())
        });
        queueing.fill(&mut self.encoder, Term(7), std::iter::once(response));
        let queued = std::iter::from_fn(|| queueing.next_reply()).map(|(reply, _)| reply.encode_to_vec());
        require!(written == Vec::from_iter(queued), "the written messages differ from the queued ones");
        let decoded = written.into_iter().map(|bytes| wire::message::<pb::WatchResponse>(bytes.into()));
        let outline = |it: pb::WatchResponse| {
            let revisions = it.events.into_iter().filter_map(|event| event.kv).map(|kv| kv.mod_revision);
            (it.watch_id, it.header.unwrap_or_default().revision, revisions.collect())
        };
        Ok(decoded.filter(|it| !it.created).map(outline).collect())
    }
}
