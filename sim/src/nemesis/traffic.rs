//! Sends frames between members through the faulty network.

use quorate_member::driver::Frame;

use super::effects::observe_frame;
use super::late_frames::LateFrames;
use super::lossy_requests::LossyRequests;
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{FrameInFlight, queue};
use crate::env::frames::{Summary, describe, describe_briefly};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracles, Verdict};

/// Sends a frame from machine `from`. The frame is dropped if its receiver has no machine.
pub(crate) fn send_frame(
    env: &mut Env,
    oracles: &mut Oracles,
    (late_frames, lossy_requests): (&mut LateFrames, Option<&mut LossyRequests>),
    now: Nanos,
    from: usize,
    frame: Frame,
) -> Verdict {
    let receiver = frame.to;
    let summary = Summary::of(&frame.bytes);
    oracles.observe_frame_sent(env, now, from, receiver, &summary)?;
    let (Some(sender), Some(to)) = (env.machines[from].id, env.machine_of(receiver)) else { return Ok(()) };
    let copies = env.transmit(now, (from, to), &frame).into_iter().flatten();
    let epoch = env.machines[from].epoch;
    let clock = oracles.reads.as_ref().map(|reads| reads.clock(now, from)).unwrap_or_default();
    let frame = FrameInFlight { at: now, queue: 0, from, to, epoch, sender, receiver, bytes: frame.bytes, clock };
    let arrives = copies.clone().filter_map(|(_, sent)| sent.first).min();
    let passes = arrives.and(lossy_requests).is_none_or(|it| it.passes_frame(env, &frame, &summary));
    let (arrives, bytes) = (arrives.filter(|_| passes), &frame.bytes);
    let logs = env.trace.has_log();
    let text = if logs { describe(bytes) } else { String::new() };
    env.trace.event(now, Kind::Network, from, arrives.unwrap_or(0), bytes, || {
        format!("-> {to} {} {text}", if arrives.is_some() { "sent" } else { "lost" }, to = Name(to))
    });
    env.recorder.note_frame(now, || TimelineEvent::Frame { from, to, arrives, text: describe_briefly(bytes) });
    env.totals.frames += 1;
    late_frames.after_sending(env, now, (from, to), &summary, || frame.clone().into());
    for (flow, sent) in copies.filter(|_| passes) {
        observe_frame(env, now, (from, to), flow, sent);
        if let Some(at) = sent.second {
            carry(env, FrameInFlight { at, queue: queue::frame(from, to, 2 + flow.lane as usize), ..frame.clone() });
        }
        if let Some(at) = sent.first {
            carry(env, FrameInFlight { at, queue: queue::frame(from, to, flow.lane as usize), ..frame.clone() });
        }
    }
    Ok(())
}

/// Hands a frame to the scheduler's network.
fn carry(env: &mut Env, frame: FrameInFlight) {
    match env.network.madsim_delay {
        Some(_) => env.outbox.push(frame),
        None => env.events.push(frame.at, frame.queue, frame.into()),
    }
}

/// Records that madsim's network has dropped the frame that would have arrived at the time `at`.
#[cfg(madsim)]
pub(crate) fn observe_dropped(env: &mut Env, now: Nanos, link: (usize, usize), at: Nanos) {
    observe_frame(env, now, link, crate::devices::network::Lane::Frames.into(), Default::default());
    env.trace.event(now, Kind::Network, link.0, at, &[], || format!("-> {} lost in madsim's network", Name(link.1)));
    let Some(timeline) = env.recorder.timeline.as_mut().filter(|it| it.with_frames) else { return };
    // The search is limited, because a duplicate is not on the timeline.
    for sent in timeline.events.iter_mut().rev().take(10_000) {
        if let TimelineEvent::Frame { from, to, arrives, .. } = &mut sent.event
            && ((*from, *to), *arrives) == (link, Some(at))
        {
            *arrives = None;
            break;
        }
    }
}
