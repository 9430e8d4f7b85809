//! The messages of a watch stream: waiting replies are joined, and large ones are split into fragments.

use std::collections::VecDeque;
use std::sync::Arc;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::command::Command;
use quorate_core::rng::Rng;
use quorate_core::watch::{self, Delivered};
use quorate_core::{Revision, Term, WatchId};
use quorate_member::service::watch::{Encoder, WatchReply, queue};

use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    check_joining()?;
    check_fragments(&mut member, rng)
}

/// Puts `count` values of `bytes`, and returns the response for a watcher of them that accepts fragments.
fn response_to_puts(member: &mut Standalone, count: usize, bytes: usize) -> Outcome<watch::Response> {
    let from = member.model.revision().next();
    (0..count).try_for_each(|_| member.prepare(Command::Put(put("key", vec![0; bytes]))))?;
    let history = member.store.view().history(&member.rows, from, Revision(i64::MAX), u64::MAX, false);
    let events = succeeds("reading events", history)?.0.into_iter().flat_map(|revision| revision.events);
    let events = Vec::from_iter(events.map(|event| Delivered { event: Arc::new(event), prev_kv: None }));
    let (watch, revision, created, canceled, compact_revision, cancel_reason) = Default::default();
    Ok(watch::Response { watch, revision, created, canceled, compact_revision, cancel_reason, events, fragment: true })
}

/// The name of a reason to keep a reply apart from its neighbours, and the change that gives a reply this reason.
type Obstacle = (&'static str, fn(&mut WatchReply));

const OBSTACLES: [Obstacle; 9] = [
    ("another watcher", |reply| reply.watch_id = 1),
    ("a creation", |reply| reply.created = true),
    ("a cancellation", |reply| reply.canceled = true),
    ("a following fragment", |reply| reply.fragment = true),
    ("a compacted revision", |reply| reply.compact_revision = 1),
    ("a reason for a cancellation", |reply| reply.cancel_reason = "reason".into()),
    ("no events", |reply| reply.events.clear()),
    ("many events", |reply| reply.events = vec!["event".into(); 1_000]),
    ("a large event", |reply| reply.events[0] = vec![0; 1 << 20].into()),
];

/// Two small replies with only events of one watcher are joined, under the header of the second. Others stay apart.
fn check_joining() -> Outcome {
    let reply = |revision: u8| WatchReply {
        header: Some(pb::ResponseHeader { revision: revision.into(), ..Default::default() }),
        events: vec![vec![revision].into()],
        ..WatchReply::default()
    };
    let queued = |replies: &[WatchReply]| {
        let mut waiting = VecDeque::new();
        replies.iter().for_each(|reply| queue(&mut waiting, reply.clone()));
        Vec::from(waiting)
    };
    let joined = WatchReply { events: [reply(1).events, reply(2).events].concat(), ..reply(2) };
    same!("two small replies", queued(&[reply(1), reply(2)]), [joined]);
    for (name, obstacle) in OBSTACLES {
        for changed in 0..2 {
            let mut replies = [reply(1), reply(2)];
            obstacle(&mut replies[changed]);
            require!(queued(&replies) == replies, "two replies are joined although reply {changed} has {name}");
        }
    }
    Ok(())
}

/// A fragment has as many events as stay below the limit, and only the last one ends the response.
fn check_fragments(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let count = 2 + rng.below(6) as usize;
    let response = response_to_puts(member, count, rng.below(200) as usize)?;
    let encode = |limit: u64, fragment| {
        let response = watch::Response { watch: Some(WatchId(1)), fragment, ..response.clone() };
        Encoder::new(member.settings.responder, limit).replies(Term(1), response)
    };
    let whole = encode(u64::MAX, true).remove(0);
    same!("the replies to a watcher that refuses fragments", encode(1, false), std::slice::from_ref(&whole));
    for fitting in 1..=count {
        let piece = WatchReply { events: whole.events[..fitting].to_vec(), fragment: fitting < count, ..whole.clone() };
        let bytes = piece.encoded_len() as u64;
        for (limit, events) in [(bytes + 1, fitting), (bytes, (fitting - 1).max(1))] {
            let fragments = (1..).zip(whole.events.chunks(events)).map(|(number, chunk)| WatchReply {
                events: chunk.to_vec(),
                fragment: number * events < count,
                ..whole.clone()
            });
            same!("the fragments below {limit} bytes", encode(limit, true), Vec::from_iter(fragments));
        }
    }
    Ok(())
}
