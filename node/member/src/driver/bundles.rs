//! Sends small frames in bundles on a link that cannot carry the load.
//!
//! A frame that travels alone costs about 150 bytes of headers and acknowledgements, and so does its reply. That can be a
//! third of such a link's capacity. The wait for a bundle is shorter than the wait in the link's queue,
//! which both streams share.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::{Instant, NodeId};

use super::Frame;

/// A bundle of this size leaves at once, so that bundles never limit the throughput.
const BUNDLE_BYTES: usize = 16 << 10;

/// The frames that wait for further ones, by receiver.
#[derive(Debug, Default)]
pub(super) struct Bundles(BTreeMap<NodeId, Bundle>);

quorate_core::at_rest! {
    Bundles {
        temporary: 0;
    }
}

#[derive(Debug)]
struct Bundle {
    frames: Vec<Frame>,
    bytes: usize,
    due: Instant,
}

impl Bundles {
    pub(super) fn deadline(&self) -> Instant {
        self.0.values().map(|bundle| bundle.due).min().unwrap_or(Instant::FAR)
    }

    /// Takes the frames for overloaded links out of `frames[first..]`, and appends the bundles that are due. No frame waits
    /// for longer than `wait`, and the frames to one peer keep their order.
    pub(super) fn exchange(
        &mut self,
        (now, wait): (Instant, Duration),
        frames: &mut Vec<Frame>,
        first: usize,
        is_overloaded: impl Fn(NodeId) -> bool,
    ) {
        let held = Vec::from_iter(frames.extract_if(first.., |it| self.0.contains_key(&it.to) || is_overloaded(it.to)));
        for frame in held {
            let bundle = self.0.entry(frame.to).or_insert(Bundle { frames: Vec::new(), bytes: 0, due: now + wait });
            bundle.bytes += frame.bytes.len();
            bundle.frames.push(frame);
        }
        self.0.retain(|to, bundle| {
            let is_held = now < bundle.due && bundle.bytes < BUNDLE_BYTES && is_overloaded(*to);
            if !is_held {
                frames.append(&mut bundle.frames);
            }
            is_held
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_leaves_in_order_when_it_is_due_or_full_or_the_link_recovers() {
        for (now, bytes, overloaded) in [(100, 4, 1), (99, BUNDLE_BYTES, 1), (99, 4, 2)] {
            let mut bundles = Bundles::default();
            let mut send = |now, to, bytes, overloaded| {
                let mut frames = vec![Frame { to: NodeId(to), bytes: vec![0; bytes].into(), bulk: false }];
                bundles.exchange((Instant(now), Duration::from_nanos(100)), &mut frames, 0, |it| it.0 == overloaded);
                (Vec::from_iter(frames.iter().map(|it| it.bytes.len())), bundles.deadline())
            };
            assert_eq!(send(0, 1, 1, 1), (vec![], Instant(100)));
            assert_eq!(send(50, 2, 2, 1), (vec![2], Instant(100)));
            assert_eq!(send(99, 1, 3, 1), (vec![], Instant(100)));
            assert_eq!(send(now, 1, bytes, overloaded), (vec![1, 3, bytes], Instant::FAR));
        }
    }
}
