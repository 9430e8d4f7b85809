//! Sends frames between members through the faulty network.

use quorate_member::driver::Frame;

use super::effects::observe_frame;
use super::late_frames::LateFrames;
use crate::devices::network::Lane;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::frames::{Summary, describe};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracles, Verdict};

/// Sends a frame from machine `from`. The frame is dropped if its receiver has no machine.
pub(crate) fn send_frame(
    env: &mut Env,
    oracles: &mut Oracles,
    late_frames: &mut LateFrames,
    now: Nanos,
    from: usize,
    frame: Frame,
) -> Verdict {
    let Frame { to: receiver, bytes, bulk, .. } = frame;
    let summary = Summary::of(&bytes);
    oracles.observe_frame_sent(env, now, from, receiver, &summary)?;
    let (Some(sender), Some(to)) = (env.machines[from].id, env.machine_of(receiver)) else { return Ok(()) };
    let lane = if bulk { Lane::Snapshot } else { Lane::Frames };
    let sent = env.network.send(now, from, to, lane, bytes.len());
    observe_frame(env, now, (from, to), lane, sent);
    let logs = env.trace.has_log();
    let text = if logs { describe(&bytes) } else { String::new() };
    env.trace.event(now, Kind::Network, from, sent.first.unwrap_or(0), &bytes, || {
        format!("-> {to} {} {text}", if sent.first.is_some() { "sent" } else { "lost" })
    });
    env.recorder.note_frame(now, || TimelineEvent::Frame { from, to, arrives: sent.first, text: describe(&bytes) });
    let epoch = env.machines[from].epoch;
    let clock = oracles.reads.as_ref().map(|reads| reads.clock(now, from)).unwrap_or_default();
    env.totals.frames += 1;
    let copy = || Event::Frame { from, to, epoch, sender, receiver, bytes: bytes.clone(), clock: clock.clone() };
    if let Some(again) = sent.second {
        env.events.push(again, queue::frame(from, to, 2 + lane as usize), copy());
    }
    late_frames.after_sending(env, now, (from, to), &summary, copy);
    if let Some(at) = sent.first {
        let frame = Event::Frame { from, to, epoch, sender, receiver, bytes, clock };
        env.events.push(at, queue::frame(from, to, lane as usize), frame);
    }
    Ok(())
}
