//! Compares the messages that the watch streams of two clusters received.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::etcdserverpb as pb;

use crate::api::Refusal;

/// The messages of each stream and watcher, in order. Messages that belong to no watcher have watcher ID -1.
pub(crate) type Received = BTreeMap<(usize, i64), Vec<Message>>;

/// One message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    Response(Box<pb::WatchResponse>),
    /// The server ended the stream.
    End(Result<(), Refusal>),
}

/// Returns the watchers that received different messages, regardless of how revisions were batched. When a watcher
/// starts at a past revision, etcd splits the events into responses unpredictably, and the revisions of those responses
/// vary. On such streams only the events are compared.
pub(crate) fn differing(reference: &Received, ours: &Received, loose: &BTreeSet<usize>) -> Vec<(usize, i64)> {
    let keys: BTreeSet<(usize, i64)> = reference.keys().chain(ours.keys()).copied().collect();
    let same = |key: &(usize, i64)| match (reference.get(key), ours.get(key)) {
        (Some(a), Some(b)) => joined(a) == joined(b) || (loose.contains(&key.0) && flat(a) == flat(b)),
        _ => false,
    };
    keys.into_iter().filter(|key| !same(key)).collect()
}

/// Merges consecutive event messages into one. Events of one revision that arrived in several messages stay apart.
fn joined(messages: &[Message]) -> Vec<Message> {
    let mut joined: Vec<Message> = Vec::new();
    for message in messages {
        if let (Some(Message::Response(last)), Message::Response(next)) = (joined.last_mut(), message)
            && let (Some(before), Some(after)) = (last.events.last(), next.events.first())
            && revision(before) < revision(after)
        {
            let events = std::mem::take(&mut last.events).into_iter().chain(next.events.iter().cloned()).collect();
            **last = pb::WatchResponse { events, ..(**next).clone() };
            continue;
        }
        joined.push(message.clone());
    }
    joined
}

fn revision(event: &quorate_api::mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Splits messages so that each has one event. The header records only whether its revision is at least the event's.
fn flat(messages: &[Message]) -> Vec<Message> {
    let mut flat = Vec::new();
    for message in messages {
        let Message::Response(response) = message else {
            flat.push(message.clone());
            continue;
        };
        if response.events.is_empty() {
            flat.push(message.clone());
        }
        for event in &response.events {
            let mut one = pb::WatchResponse { events: vec![event.clone()], ..(**response).clone() };
            let header = one.header.get_or_insert_default();
            header.revision = i64::from(header.revision >= revision(event));
            flat.push(Message::Response(Box::new(one)));
        }
    }
    flat
}

#[cfg(test)]
mod tests {
    use quorate_api::mvccpb::{Event, KeyValue};

    use super::*;

    /// Returns a response for each list, with events at these revisions.
    fn responses(lists: &[&[i64]]) -> Vec<Message> {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, ..Default::default() }),
            ..Default::default()
        };
        let response = |list: &&[i64]| pb::WatchResponse {
            header: list.last().map(|&revision| pb::ResponseHeader { revision, ..Default::default() }),
            events: list.iter().map(event).collect(),
            ..Default::default()
        };
        lists.iter().map(|list| Message::Response(Box::new(response(list)))).collect()
    }

    #[test]
    fn revisions_may_come_together_but_none_in_two_parts() {
        let differs = |ours: &[&[i64]]| {
            let received = |lists| Received::from([((0, 0), responses(lists))]);
            !differing(&received(&[&[2], &[3, 3], &[4]]), &received(ours), &BTreeSet::new()).is_empty()
        };
        for same in [&[&[2_i64, 3, 3, 4][..]][..], &[&[2], &[3, 3, 4]], &[&[2, 3, 3], &[4]]] {
            assert!(!differs(same), "{same:?}");
        }
        for other in [&[&[2_i64, 3][..], &[3, 4]][..], &[&[2], &[3, 3]], &[&[2], &[3, 3], &[], &[4]], &[&[2, 3, 4]]] {
            assert!(differs(other), "{other:?}");
        }
    }
}
