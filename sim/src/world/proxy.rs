//! A gRPC proxy between some clients and the members. It runs the server's own state machines
//! ([`quorate_node::proxy`]), and intercepts the events of those clients, which do not know of it.
//!
//! The proxy has faults of its own, until the run heals: its connections to members break, and it restarts.

mod calls;
mod streams;

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_node::proxy::cache::Cache;
use quorate_node::proxy::namespace::Namespace;
use quorate_node::proxy::watch::{ClientId, Config, Input, UpstreamId, Watches};

use self::calls::PendingCall;
use self::streams::{ClientStream, MemberStream, broken};
use super::event::{Event, queue};
use super::reseed::reseeded;
use super::{ClientLink, World};
use crate::env::member::Subscription;
use crate::env::timeline::TimelineEvent;
use crate::oracles::proxy::{CacheChecker, StreamChecker};
use crate::oracles::{Verdict, Violation};
use crate::plan::swarm::Stream;
use crate::plan::swarm::proxy::ProxySetup;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// The number of links from the proxy to the members. Streams on different links overtake each other.
const LINKS: usize = 4;

/// The time between two draws of faults, and between two looks at the members' leaders.
const TICK: Nanos = 100 * MILLI;

/// A timer of the proxy.
#[derive(Clone, Copy, Debug)]
pub(super) enum ProxyTimer {
    Tick,
    /// The deadline of the watch state machine, if it is still the latest one.
    Wake,
}

/// The proxy's machine, and the oracles that look at the proxy.
pub(super) struct Proxy {
    setup: ProxySetup,
    rng: Rng,
    links: Range<usize>,
    process: ProxyProcess,
    /// The process refuses connections until this time.
    down_until: Nanos,
    /// The number of streams that clients and the proxy have opened.
    streams_opened: u64,
    /// Since when the member on each machine has been without a leader.
    leaderless_since: BTreeMap<usize, Nanos>,
    stream_checker: StreamChecker,
    cache_checker: CacheChecker,
}

/// Everything that a restart of the proxy loses.
struct ProxyProcess {
    watches: Watches,
    wake_at: Nanos,
    client_ids: BTreeMap<Subscription, ClientId>,
    clients: BTreeMap<ClientId, ClientStream>,
    upstream_ids: BTreeMap<Subscription, UpstreamId>,
    upstreams: BTreeMap<UpstreamId, MemberStream>,
    cache: Cache,
    /// Calls that wait for a member, by client and number.
    calls: BTreeMap<(usize, u64), PendingCall>,
}

impl ProxyProcess {
    fn new(setup: &ProxySetup, fragment_bytes: u64, now: Nanos) -> Self {
        let config =
            Config { namespace: Namespace::default(), fragment_bytes, unread_bytes_max: setup.unread_bytes_max };
        Self {
            watches: Watches::new(config, Instant(now)),
            wake_at: Nanos::MAX,
            client_ids: BTreeMap::new(),
            clients: BTreeMap::new(),
            upstream_ids: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            cache: Cache::new(setup.is_ordered),
            calls: BTreeMap::new(),
        }
    }
}

impl Proxy {
    /// Whether the client on `link` uses the proxy.
    fn serves(&self, link: usize) -> bool {
        link < self.links.start && self.setup.clients >> (link % 64) & 1 == 1
    }

    /// Replaces the random stream.
    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

impl World {
    /// Starts the proxy, if the seed has one. The clients of an embedding program never use a proxy.
    pub(super) fn start_proxy(&mut self) {
        let Some(setup) = self.setup.proxy().filter(|_| self.external.is_none()) else { return };
        let links = self.client_links.len()..self.client_links.len() + LINKS;
        let link = |n| ClientLink { rng: self.setup.stream(Stream::Proxy, n), last_request_at: 0, last_reply_at: 0 };
        self.client_links.extend((1..=LINKS).map(link));
        self.events.push(0, queue::client(links.start, 2), Event::Proxy(ProxyTimer::Tick));
        self.proxy = Some(Box::new(Proxy {
            setup,
            rng: self.setup.stream(Stream::Proxy, 0),
            links,
            process: ProxyProcess::new(&setup, self.setup.knobs.fragment_bytes, 0),
            down_until: 0,
            streams_opened: 0,
            leaderless_since: BTreeMap::new(),
            stream_checker: StreamChecker::default(),
            cache_checker: CacheChecker::new(setup.is_ordered),
        }));
    }

    /// Runs `act` on the proxy, which is out of the world meanwhile. Returns `None` if there is no proxy.
    fn with_proxy<T>(&mut self, act: impl FnOnce(&mut Self, &mut Proxy) -> T) -> Option<T> {
        let mut proxy = self.proxy.take()?;
        let result = act(self, &mut proxy);
        self.proxy = Some(proxy);
        Some(result)
    }

    /// Shows `event` to the proxy. Returns whether the proxy has consumed it.
    pub(super) fn proxy_intercepts(&mut self, now: Nanos, event: &Event) -> Result<bool, Violation> {
        let intercepts = |world: &mut Self, proxy: &mut Proxy| {
            Ok(world.intercept_stream(proxy, now, event)? || world.intercept_call(proxy, now, event)?)
        };
        self.with_proxy(intercepts).unwrap_or(Ok(false))
    }

    pub(super) fn proxy_timer(&mut self, now: Nanos, timer: ProxyTimer) -> Verdict {
        let fire = |world: &mut Self, proxy: &mut Proxy| match timer {
            ProxyTimer::Tick => world.proxy_tick(proxy, now),
            ProxyTimer::Wake if proxy.process.wake_at == now => {
                proxy.process.wake_at = Nanos::MAX;
                world.step_watches(proxy, now, Input::Wake)
            }
            ProxyTimer::Wake => Ok(()),
        };
        self.with_proxy(fire).unwrap_or(Ok(()))
    }

    /// At the end of a run: the proxy has answered its clients' requests.
    pub(super) fn check_proxy_answered(&self, now: Nanos) -> Verdict {
        self.proxy.as_ref().map_or(Ok(()), |proxy| proxy.stream_checker.check_answered(now))
    }

    fn proxy_tick(&mut self, proxy: &mut Proxy, now: Nanos) -> Verdict {
        self.events.push(now + TICK, queue::client(proxy.links.start, 2), Event::Proxy(ProxyTimer::Tick));
        self.follow_leaders(proxy, now)?;
        let ticks = 1_000 * SECOND / TICK;
        if !self.final_phase.has_begun() {
            if proxy.rng.chance(proxy.setup.restarts, ticks) {
                self.restart_proxy(proxy, now);
            } else if proxy.rng.chance(proxy.setup.breaks, ticks) {
                let member = usize::try_from(proxy.rng.below(self.machines.len() as u64)).expect("few members");
                self.note_proxy_fault(now, format!("breaks the proxy's connection to member {member}"));
                proxy.stream_checker.observe_member(now, member, false);
                self.end_upstreams(proxy, now, &broken(), |stream| stream.member == member)?;
            }
        }
        self.repeat_reads(proxy, now)?;
        proxy.process.watches.check_deep();
        self.totals.proxy.watchers_shared += proxy.process.watches.savings().watchers.min(1);
        self.schedule_wake(proxy, now);
        Ok(())
    }

    /// Ends the streams that require a leader on members that have had none for three election timeouts, as the server
    /// does.
    fn follow_leaders(&mut self, proxy: &mut Proxy, now: Nanos) -> Verdict {
        let listed = self.members_to_ask();
        for member in 0..self.machines.len() {
            let machine = &self.machines[member];
            let process = machine.process.as_ref().filter(|_| !machine.paused);
            let has_leader = process.is_some_and(|process| process.status().leader.is_some());
            let is_serving = has_leader && listed.contains(&member) && self.accepts_streams(member);
            proxy.stream_checker.observe_member(now, member, is_serving);
            if process.is_none() || has_leader {
                proxy.leaderless_since.remove(&member);
            } else if now - *proxy.leaderless_since.entry(member).or_insert(now) >= 3 * self.setup.knobs.election {
                let is_affected = |stream: &MemberStream| stream.member == member && stream.requires_leader;
                self.end_upstreams(proxy, now, &Error::NoLeader.into(), is_affected)?;
            }
        }
        Ok(())
    }

    fn restart_proxy(&mut self, proxy: &mut Proxy, now: Nanos) {
        self.note_proxy_fault(now, "restarts the proxy".into());
        self.totals.proxy.restarts += 1;
        proxy.down_until = now + proxy.rng.below(SECOND);
        let process = ProxyProcess::new(&proxy.setup, self.setup.knobs.fragment_bytes, proxy.down_until);
        let old = std::mem::replace(&mut proxy.process, process);
        for (client, stream) in old.clients {
            proxy.stream_checker.observe_close(client);
            self.break_stream(now, stream.subscription);
        }
        old.upstreams.values().for_each(|stream| self.close_upstream(now, stream));
        // The answers of members no longer pass the proxy, so their clients see a broken connection.
        old.calls.into_values().for_each(|call| self.break_call(now, &call));
        proxy.cache_checker = CacheChecker::new(proxy.setup.is_ordered);
    }

    fn note_proxy_fault(&mut self, now: Nanos, text: String) {
        self.trace.event(now, Kind::Fault, 0, 2, text.as_bytes(), || text.clone());
        self.note(now, || TimelineEvent::Fault { text, members: 0, until: now });
    }

    fn schedule_wake(&mut self, proxy: &mut Proxy, now: Nanos) {
        let at = proxy.process.watches.deadline().0.max(now);
        if at < proxy.process.wake_at {
            proxy.process.wake_at = at;
            self.events.push(at, queue::client(proxy.links.start, 2), Event::Proxy(ProxyTimer::Wake));
        }
    }
}
