//! Gives a balancer random reports and calls, and checks its decisions against the history of each endpoint.

use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_member::client::{self, Action, Balancer, Call, Kind, Lease, Link, Mode, Report};
use quorate_member::status::Code;

use super::{Outcome, at, pause};
use crate::devices::time::MILLI;
use crate::plan::workload::caller::one_of;

const KINDS: [Kind; 4] = [Kind::Write, Kind::Read, Kind::Renewal, Kind::Stream];

/// The actions of one endpoint.
#[derive(Clone, Default)]
struct History {
    /// The start, the end and the result of each finished action.
    done: Vec<(u64, u64, Report)>,
    pending: Option<(u64, Link)>,
}

impl History {
    /// Returns the actions after the last successful probe, newest first.
    fn since_success(&self) -> impl Iterator<Item = &(u64, u64, Report)> {
        self.done.iter().rev().take_while(|it| it.2 != Report::Current)
    }

    fn failures(&self) -> u64 {
        self.since_success().filter(|it| it.2 != Report::Connected).count() as u64
    }

    fn is_connected(&self) -> bool {
        self.done.last().is_some_and(|it| it.2 != Report::Broken)
    }

    fn is_down(&self) -> bool {
        self.since_success().find(|it| it.2 != Report::Connected).is_some_and(|it| it.2 == Report::Broken)
    }

    fn is_current(&self, now: u64) -> bool {
        let Some(&(sent, end, Report::Current)) = self.done.last() else { return false };
        now < end + 500 + (2 * (end - sent)).clamp(250, 2_000)
    }

    fn is_due(&self, now: u64) -> bool {
        match self.done.last() {
            _ if self.pending.is_some() => false,
            None | Some((.., Report::Connected)) => true,
            Some((_, end, Report::Current)) => now >= end + 500,
            Some((_, end, _)) => now >= end + pause(self.failures() - 1),
        }
    }

    fn is_behind(&self, now: u64, all: &[Self]) -> bool {
        let asked = self.since_success().last().map(|it| it.0).or(self.pending.map(|it| it.0));
        let Some(asked) = asked.filter(|asked| now >= asked + 250 && !self.is_current(now)) else { return false };
        let answers = || all.iter().filter_map(|it| it.done.iter().rfind(|it| it.2 == Report::Current));
        answers().any(|it| it.0 >= asked) && answers().any(|it| now < it.1 + 3_000)
            || self.is_down() && !self.is_connected() && all.iter().any(|it| it.is_connected() && !it.is_down())
    }
}

pub(super) fn run(rng: &mut Rng) -> Outcome {
    [Mode::Sticky, Mode::RoundRobin].repeat(2).into_iter().try_for_each(|mode| endpoints(mode, rng))?;
    for (code, message, expected) in [
        (Code::PermissionDenied, "", Report::Current),
        (Code::DeadlineExceeded, "", Report::Unavailable),
        (Code::Unavailable, "", Report::Unavailable),
        (Code::FailedPrecondition, "etcdserver: rpc not supported for learner", Report::Unavailable),
    ] {
        same!("a probe that fails with {code:?}", Report::of_status(code, message), expected);
    }
    KINDS.into_iter().try_for_each(|kind| retries(kind, rng))
}

fn endpoints(mode: Mode, rng: &mut Rng) -> Outcome {
    let (count, health, load) = (one_of(rng, &[2, 3, 4]), one_of(rng, &[0, 1, 4, 7]), one_of(rng, &[1, 6]));
    let (mut balancer, mut all) = (Balancer::new(mode, count), vec![History::default(); count]);
    let (mut now, mut quiet_until, mut idle_at, mut first) = (1_000, 0, 0, 0);
    let (mut search, mut attempt) = (None, None::<Link>);
    for _ in 0..300 {
        let order = || (first..first + count).map(|index| index % count);
        let behind = |balancer: &Balancer| (0..count).map(|index| balancer.behind_since(index)).collect::<Vec<_>>();
        let (before, mut actions) = (behind(&balancer), Vec::new());
        let wake = balancer.poll(at(now), &mut actions).0 / MILLI;
        let is_active = mode == Mode::RoundRobin || now < idle_at || attempt.is_some();
        let has_acted = is_active && (!actions.is_empty() || before != behind(&balancer));
        require!(wake > now && !(has_acted && now < quiet_until), "the balancer asks for a poll at the wrong time");
        search = search.or(Some(now)).filter(|_| is_active && !all.iter().any(|it| it.is_current(now)));
        let due = order().filter(|&index| {
            let head_starts = order().take_while(|it| *it != index).filter(|it| all[*it].failures() == 0).count();
            let is_used = mode == Mode::RoundRobin || index == first || attempt.is_some_and(|it| it.endpoint == index);
            let is_reached = search.is_some_and(|since| now >= since + 100 * head_starts as u64);
            is_active && (is_used || is_reached) && all[index].is_due(now)
        });
        let due: Vec<_> = due.map(|index| (index, all[index].is_connected())).collect();
        let begun = actions.into_iter().map(|action @ (Action::Probe(link) | Action::Connect(link))| {
            all[link.endpoint].pending = Some((now, link));
            (link.endpoint, action == Action::Probe(link))
        });
        same!("the balancer's actions", Vec::from_iter(begun), due);
        let since = all.iter().zip(before).map(|(it, since)| it.is_behind(now, &all).then(|| since.unwrap_or(at(now))));
        same!("the endpoints that are behind", behind(&balancer), Vec::from_iter(since));
        same!("the cluster is unreachable", balancer.is_unreachable(), all.iter().all(History::is_down));
        quiet_until = 0;
        // Endpoints with low numbers answer more often.
        let it = &mut all[usize::try_from(rng.below(count as u64).min(rng.below(count as u64)))?];
        if let Some((sent, link)) = it.pending.take_if(|_| rng.chance(1, 3)) {
            let report = match it.is_connected() {
                true if rng.chance(health, 8) => Report::Current,
                _ if rng.chance(1, 3) => Report::Broken,
                true => Report::Unavailable,
                false => Report::Connected,
            };
            require!(balancer.report(at(now), link, report), "the balancer ignores a report");
            if report == Report::Broken {
                require!(!balancer.report(at(now), link, Report::Current), "a broken connection is current");
                first = (first + usize::from(it.is_connected() && link.endpoint == first)) % count;
            }
            it.done.push((sent, now, report));
        } else if let Some(link) = attempt.take_if(|_| rng.chance(load, 8)) {
            balancer.release(link);
        } else if attempt.is_none() && rng.chance(load, 12) {
            let (kind, turn) = (one_of(rng, &KINDS), rng.chance(1, 4).then(|| rng.below(9)));
            let (timeout, limit) = one_of(rng, &[(None, 3_000), (Some(0), 0), (Some(1), 750), (Some(60), 10_000)]);
            let searched = now - search.unwrap_or(now);
            let best = candidates(&all, now, kind, searched >= 500, searched >= limit);
            let in_turn = |turn| best.iter().copied().cycle().nth(usize::try_from(turn).ok()?);
            let expected = turn.map_or(order().find(|index| best.contains(index)), in_turn);
            let chosen = balancer.choose(at(now), &Call::new(kind, timeout.map(Duration::from_secs)), turn);
            same!("the chosen endpoint", chosen.map(|link| link.endpoint), expected.ok_or(at(now + 50)));
            (attempt, idle_at) = (chosen.ok(), now + 1_000);
            if let (Some(index), None) = (expected, turn) {
                first = (index + usize::from(mode == Mode::RoundRobin)) % count;
            }
        } else {
            (now, quiet_until) = (wake.min(now + one_of(rng, &[10, 50, 250, 1_000])), wake);
        }
    }
    Ok(())
}

/// Returns the best endpoints for a call. The flags tell whether the search time of a read, and of any call, has passed.
fn candidates(all: &[History], now: u64, kind: Kind, is_read_late: bool, is_late: bool) -> Vec<usize> {
    let is_slow = |it: &History| it.failures() == 0 && !it.is_behind(now, all);
    let (is_read, is_last_resort) = (kind != Kind::Write, is_late || !all.iter().any(is_slow));
    let rank = |it: &History| {
        let has_answered = is_last_resort && is_read && it.failures() > 0 && !it.is_down();
        let rank = [it.is_current(now), has_answered, is_slow(it), is_last_resort].iter().position(|holds| *holds);
        rank.filter(|rank| it.is_connected() && (*rank == 0 || is_late || is_read && is_read_late))
    };
    let best = all.iter().filter_map(rank).min();
    (0..all.len()).filter(|index| best.is_some() && rank(&all[*index]) == best).collect()
}

/// Calls and renewals back off, and later attempts get more time. A single endpoint is used without probes.
fn retries(kind: Kind, rng: &mut Rng) -> Outcome {
    let (now, mut call, mut single) = (rng.below(9_000), Call::new(kind, None), Balancer::new(Mode::RoundRobin, 1));
    let mut lease = Lease::new(at(now), 6);
    same!("the lease's schedule", (lease.due(), lease.expires()), (at(now + 2_000), at(now + 6_000)));
    for failures in 0..8 {
        let (attempt, behind) = (4.min(failures + 1), rng.below(18_000));
        let (grace, limit) = match kind {
            Kind::Write => (8_000, u64::MAX),
            Kind::Stream => (2_000, u64::MAX),
            Kind::Read => (250 * attempt, u64::MAX),
            Kind::Renewal => (250 * attempt, now + 2_000 * attempt),
        };
        same!("an attempt's end", call.abandon_at(at(now), Some(at(behind))), at(limit.min(now.max(behind) + grace)));
        lease.failed(at(now));
        let retry = call.failed(client::Outcome::of_status(Code::Unavailable, client::UNREACHABLE));
        same!("the retries", [retry.map(|it| at(now) + it), Some(lease.due())], [Some(at(now + pause(failures))); 2]);
    }
    let mut actions = Vec::new();
    for report in [Report::Broken, Report::Connected] {
        single.poll(at(now + 10), &mut actions);
        let Some(Action::Connect(link)) = actions.pop() else { Err("a single endpoint is not connected")? };
        single.report(at(now), link, report);
    }
    single.poll(at(now + 60_000), &mut actions);
    let is_chosen = single.choose(at(now + 60_000), &call, None).is_ok();
    same!("a single endpoint", (is_chosen, single.is_unreachable(), actions.len()), (true, false, 0));
    Ok(())
}
