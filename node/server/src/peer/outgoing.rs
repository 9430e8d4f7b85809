//! Packs the frames of a lane into the messages of a stream.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use quorate_api::quorate::peer::v1 as pb;
use tokio::sync::mpsc;
use tokio_stream::Stream;

use super::{KEEP_ALIVE_BYTES, Lane};

/// A message takes no further frame once it holds this many bytes, because a network thread copies it in one step.
const PACKED_BYTES: usize = 256 << 10;

/// The messages sent to the peer: the hello, followed by the queued frames, several per message.
pub(super) struct Outgoing {
    hello: Option<pb::Message>,
    queue: mpsc::UnboundedReceiver<Vec<Bytes>>,
    /// The remaining frames of the batch that was last taken from `queue`.
    batch: std::vec::IntoIter<Bytes>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Outgoing {
    /// Opens a new queue in `lane`. The messages end when the lane is closed or dropped.
    pub(super) fn open(lane: &Lane, hello: pb::Message) -> Self {
        let (queue, waiting_bytes) = lane.open();
        Self { hello: Some(hello), queue, batch: Vec::new().into_iter(), waiting_bytes }
    }
}

impl Stream for Outgoing {
    type Item = pb::Message;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<pb::Message>> {
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(hello));
        }
        let (mut frames, mut bytes) = (Vec::new(), 0);
        while bytes < PACKED_BYTES {
            if let Some(frame) = self.batch.next() {
                bytes += frame.len();
                frames.push(frame);
                continue;
            }
            match self.queue.poll_recv(context) {
                Poll::Ready(Some(batch)) if batch.is_empty() => bytes += KEEP_ALIVE_BYTES,
                Poll::Ready(Some(batch)) => self.batch = batch.into_iter(),
                _ if bytes > 0 => break,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Poll::Ready(Some(pb::Message { message: Some(pb::message::Message::Frames(pb::Frames { frames })) }))
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn frames_are_packed_in_order_into_messages_of_bounded_size() {
        let lane = Lane::default();
        let (queue, waiting_bytes) = lane.open();
        for batch in [&[1, 2][..], &[PACKED_BYTES, 2 * PACKED_BYTES, 3], &[4]] {
            assert!(lane.send(batch.iter().map(|bytes| vec![0; *bytes].into()).collect(), batch.iter().sum()));
        }
        lane.close();
        let batch = Vec::new().into_iter();
        let outgoing = Outgoing { hello: None, queue, batch, waiting_bytes: Arc::clone(&waiting_bytes) };
        let sizes = outgoing.map(|message| match message.message {
            Some(pb::message::Message::Frames(packed)) => packed.frames.iter().map(Bytes::len).collect(),
            other => panic!("{other:?}"),
        });
        let sizes: Vec<Vec<usize>> = sizes.collect().await;
        assert_eq!(sizes, [&[1, 2, PACKED_BYTES][..], &[2 * PACKED_BYTES], &[3, 4]]);
        assert_eq!(waiting_bytes.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn keep_alives_are_empty_messages_that_do_not_pile_up() {
        let lane = Lane::default();
        let mut outgoing = Outgoing { hello: None, ..Outgoing::open(&lane, pb::Message::default()) };
        for _ in 0..2 {
            (0..3).for_each(|_| lane.keep_alive(false));
            assert_eq!(outgoing.queue.len(), 1);
            let message = outgoing.next().await.unwrap().message;
            assert_eq!(message, Some(pb::message::Message::Frames(pb::Frames::default())));
        }
    }
}
