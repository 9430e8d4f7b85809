//! A gRPC proxy between some clients and the members. It runs the server's own state machines
//! ([`quorate_member::proxy`]), and intercepts the events of those clients, which are unaware of it.
//!
//! The proxy has its own faults until the final phase: its connections to members break, and it restarts.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_core::{Instant, Revision};
use quorate_member::memory::Holdings;
use quorate_member::proxy::cache::Cache;
use quorate_member::proxy::namespace::Namespace;
use quorate_member::proxy::watch::{ClientId, Config, Input, UpstreamId, Watches};

use self::calls::{PendingCall, break_call};
use self::streams::{ClientStream, MemberStream, accepts_streams, close_upstream};
use super::Actor;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::event::{Event, ProxyTimer, queue};
use crate::env::links::ClientLink;
use crate::env::member::Subscription;
use crate::oracles::proxy::{CacheChecker, StreamChecker};
use crate::oracles::{Oracles, Verdict, Violation};
use crate::plan::schedule::Fault;
use crate::plan::swarm::Stream;
use crate::plan::swarm::proxy::ProxySetup;

mod calls;
mod streams;

/// The number of links from the proxy to the members. Streams on different links overtake each other.
const LINKS: usize = 4;

/// The interval at which the members' leaders are polled.
const TICK: Nanos = 100 * MILLI;

/// The proxy's machine, and the oracles that check the proxy.
pub(crate) struct Proxy {
    setup: ProxySetup,
    rng: Rng,
    /// Draws the statuses with which streams to members end.
    statuses: Rng,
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

/// The state that the proxy loses when it restarts.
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
        let (namespace, holdings) = (Namespace::default(), Holdings::of_proxy(u64::MAX));
        let config = Config { namespace, fragment_bytes, unread_bytes_max: setup.unread_bytes_max, holdings };
        Self {
            watches: Watches::new(
                config,
                setup.unread_bytes_max.saturating_add(setup.unread_bytes_max / 2),
                Instant(now),
            ),
            wake_at: Nanos::MAX,
            client_ids: BTreeMap::new(),
            clients: BTreeMap::new(),
            upstream_ids: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            cache: Cache::new(setup.is_ordered, usize::MAX),
            calls: BTreeMap::new(),
        }
    }
}

impl Actor for Option<Box<Proxy>> {
    fn links(&self) -> Range<usize> {
        self.as_ref().map_or(0..0, |proxy| proxy.links.clone())
    }

    fn reseed(&mut self, sample: u64) {
        if let Some(proxy) = self {
            proxy.rng = reseeded(&proxy.rng, sample);
            proxy.statuses = reseeded(&proxy.statuses, sample);
        }
    }

    /// Checks that the proxy has answered its clients' watch requests.
    fn check_progress(&self, _: &Env, _: &Oracles, now: Nanos, _: Revision) -> Verdict {
        self.as_ref().map_or(Ok(()), |proxy| proxy.stream_checker.check_answered(now))
    }
}

impl Proxy {
    /// Starts a proxy if the seed has one. The clients of an embedding program never use a proxy, and neither
    /// does the client on `direct_link`.
    pub(crate) fn start(env: &mut Env, direct_link: usize) -> Option<Box<Self>> {
        let mut setup = env.setup.proxy.filter(|_| !env.is_embedded)?;
        setup.clients &= !(1 << (direct_link % 64));
        let links = env.client_links.len()..env.client_links.len() + LINKS;
        env.client_links.extend((1..=LINKS).map(|n| ClientLink::new(env.setup.stream(Stream::Proxy, n))));
        env.events.push(0, queue::client(links.start, 2), Event::Proxy(ProxyTimer::Tick));
        Some(Box::new(Self {
            setup,
            rng: env.setup.stream(Stream::Proxy, 0),
            statuses: env.setup.stream(Stream::Proxy, LINKS + 1),
            links,
            process: ProxyProcess::new(&setup, env.setup.knobs.fragment_bytes, 0),
            down_until: 0,
            streams_opened: 0,
            leaderless_since: BTreeMap::new(),
            stream_checker: StreamChecker::default(),
            cache_checker: CacheChecker::new(setup.is_ordered),
        }))
    }

    /// Whether the client on `link` uses the proxy.
    fn serves(&self, link: usize) -> bool {
        link < self.links.start && self.setup.clients >> (link % 64) & 1 == 1
    }

    /// Shows `event` to the proxy. Returns whether the proxy has consumed it.
    pub(crate) fn intercept(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        event: &Event,
    ) -> Result<bool, Violation> {
        Ok(self.intercept_stream(env, oracles, now, event)? || self.intercept_call(env, now, event)?)
    }

    pub(crate) fn handle_timer(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, timer: ProxyTimer) -> Verdict {
        match timer {
            ProxyTimer::Tick => self.tick(env, oracles, now),
            ProxyTimer::Wake if self.process.wake_at == now => {
                self.process.wake_at = Nanos::MAX;
                self.step_watches(env, oracles, now, Input::Wake)
            }
            ProxyTimer::Wake => Ok(()),
        }
    }

    fn tick(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos) -> Verdict {
        env.events.push(now + TICK, queue::client(self.links.start, 2), Event::Proxy(ProxyTimer::Tick));
        self.follow_leaders(env, oracles, now)?;
        self.repeat_reads(env, now)?;
        self.process.watches.check_deep();
        env.totals.proxy.watchers_shared += self.process.watches.savings().watchers.min(1);
        self.schedule_wake(env, now);
        Ok(())
    }

    /// Ends the streams that require a leader on members that have had none for three election timeouts, as the server
    /// does.
    fn follow_leaders(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos) -> Verdict {
        let listed = oracles.members_to_ask(env);
        for member in 0..env.machines.len() {
            let machine = &env.machines[member];
            let process = machine.process.as_ref().filter(|_| !machine.paused);
            let has_leader = process.is_some_and(|process| process.status().leader.is_some());
            let is_serving = has_leader && listed.contains(&member) && accepts_streams(env, member);
            self.stream_checker.observe_member(now, member, is_serving);
            if process.is_none() || has_leader {
                self.leaderless_since.remove(&member);
            } else if now - *self.leaderless_since.entry(member).or_insert(now) >= 3 * env.setup.knobs.election {
                let is_affected = |stream: &MemberStream| stream.member == member && stream.requires_leader;
                self.end_upstreams(env, oracles, now, &Error::NoLeader.into(), is_affected)?;
            }
        }
        Ok(())
    }

    /// Applies `fault` if it concerns the proxy.
    pub(crate) fn suffer(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, fault: Fault) -> Verdict {
        match fault {
            Fault::RestartProxy { down } => self.restart(env, now, env.setup.duration.min(now + down)),
            Fault::BreakProxy { member } => {
                self.stream_checker.observe_member(now, member, false);
                self.break_upstreams(env, oracles, now, member)?;
            }
            _ => {}
        }
        self.schedule_wake(env, now);
        Ok(())
    }

    fn restart(&mut self, env: &mut Env, now: Nanos, until: Nanos) {
        env.totals.proxy.restarts += 1;
        self.down_until = until;
        let process = ProxyProcess::new(&self.setup, env.setup.knobs.fragment_bytes, self.down_until);
        let old = std::mem::replace(&mut self.process, process);
        for (client, stream) in old.clients {
            self.stream_checker.observe_close(client);
            env.break_stream(now, stream.subscription);
        }
        old.upstreams.values().for_each(|stream| close_upstream(env, now, stream));
        // The answers of members no longer pass the self, so their clients see a broken connection.
        old.calls.into_values().for_each(|call| break_call(env, now, &call));
        self.cache_checker = CacheChecker::new(self.setup.is_ordered);
    }

    pub(crate) fn schedule_wake(&mut self, env: &mut Env, now: Nanos) {
        let at = self.process.watches.deadline().0.max(now);
        if at < self.process.wake_at {
            self.process.wake_at = at;
            env.events.push(at, queue::client(self.links.start, 2), Event::Proxy(ProxyTimer::Wake));
        }
    }
}
