//! Finds the events in the data of a gRPC watch stream, and batches them as etcd does for a watcher that has fallen behind.

use prost::Message as _;
use quorate_api::etcdserverpb::WatchResponse;
use quorate_server::http2::grpc_message::{self, Boundaries};

/// Reads the responses of one watch stream.
#[derive(Default)]
pub(super) struct EventReader(Boundaries);

impl EventReader {
    /// Observes the next `data` of the stream. Returns its responses, if all of them are complete and have only events.
    pub(super) fn read(&mut self, data: &[u8]) -> Option<Vec<WatchResponse>> {
        let is_at_boundary = self.0.is_between_messages();
        self.0.advance(data);
        if is_at_boundary { decode(data) } else { None }
    }
}

/// Returns `data` with one response for each watch, or `None` if it has anything but complete responses with events.
pub(super) fn batch(data: &[u8]) -> Option<Vec<u8>> {
    let mut batches: Vec<WatchResponse> = Vec::new();
    for response in decode(data)? {
        match batches.iter_mut().find(|batch| batch.watch_id == response.watch_id) {
            Some(batch) => {
                batch.header = response.header;
                batch.events.extend(response.events);
            }
            None => batches.push(response),
        }
    }
    Some(batches.iter().flat_map(encode).collect())
}

fn encode(response: &WatchResponse) -> Vec<u8> {
    grpc_message::framed(&response.encode_to_vec())
}

fn decode(mut data: &[u8]) -> Option<Vec<WatchResponse>> {
    let mut responses = Vec::new();
    while !data.is_empty() {
        let (message, rest) = grpc_message::split_first(data)?;
        let response = WatchResponse::decode(message).ok()?;
        if response.events.is_empty() || response.fragment || response.created || response.canceled {
            return None;
        }
        responses.push(response);
        data = rest;
    }
    Some(responses)
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::ResponseHeader;
    use quorate_api::mvccpb::{Event, KeyValue};

    use super::*;

    fn response(watch_id: i64, revisions: &[i64], value: &[u8]) -> Vec<u8> {
        let event = |&mod_revision| {
            let kv = KeyValue { mod_revision, value: value.to_vec().into(), ..Default::default() };
            Event { kv: Some(kv), ..Default::default() }
        };
        let header = revisions.last().map(|&revision| ResponseHeader { revision, ..Default::default() });
        encode(&WatchResponse { header, watch_id, events: revisions.iter().map(event).collect(), ..Default::default() })
    }

    #[test]
    fn a_batch_keeps_the_order_of_each_watch_and_has_its_latest_header() {
        let data = [response(0, &[2], b""), response(1, &[2], b""), response(0, &[3, 3], b"")].concat();
        assert_eq!(batch(&data).unwrap(), [response(0, &[2, 3, 3], b""), response(1, &[2], b"")].concat());
    }

    #[test]
    fn no_event_moves_past_a_progress_notification() {
        assert_eq!(batch(&[response(0, &[2], b""), response(-1, &[], b""), response(0, &[3], b"")].concat()), None);
    }

    #[test]
    fn a_part_of_a_message_is_no_event_even_if_it_looks_like_one() {
        let data = response(0, &[3], &response(0, &[2], b""));
        let mut reader = EventReader::default();
        for split in 1..data.len() {
            assert_eq!(reader.read(&data[..split]), None);
            assert_eq!(reader.read(&data[split..]), None);
            assert_eq!(reader.read(&data).unwrap().len(), 1);
        }
    }
}
