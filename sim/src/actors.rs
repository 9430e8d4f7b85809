//! The simulated clients. Each kind of client is a type that implements [`Actor`], and has a field in [`Actors`].
//!
//! An actor sends requests, handles answers and watch messages, and reports what it sees to the oracles. Which request
//! it sends next is drawn in [`crate::plan::workload`].

use std::ops::Range;

use bytes::Bytes;
use quorate_core::Revision;
use quorate_jepsen::watch::Truth;

use self::admins::Admins;
use self::control_plane::ControlPlane;
use self::external_watches::ExternalWatches;
use self::failover_clients::FailoverClients;
use self::failover_clients::measuring::MeasuringClients;
use self::grpc_calls::GrpcCalls;
use self::key_clients::KeyClients;
use self::lock_clients::LockClients;
use self::operators::Operators;
use self::proxy::Proxy;
use self::quiet_clients::QuietClients;
use self::restorer::Restorer;
use self::service_clients::ServiceClients;
use self::v2_clients::V2Clients;
use self::watch_clients::WatchClients;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::member::{CallId, Subscription};
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::Answer;
use crate::plan::schedule::Topic;
use crate::plan::workload::Token;
use crate::plan::workload::client::ClientRequest;

mod admins;
mod control_plane;
pub(crate) mod external_watches;
pub(crate) mod failover_clients;
pub(crate) mod grpc_calls;
mod key_clients;
mod lock_clients;
mod operators;
pub(crate) mod provisioning;
pub(crate) mod proxy;
pub(crate) mod quiet_clients;
pub(crate) mod restorer;
mod script;
mod service_clients;
pub(crate) mod v2_clients;
mod watch_clients;

/// A request that a key client or an operator is about to send.
pub(crate) struct Outgoing {
    pub(crate) request: ClientRequest,
    pub(crate) token: Option<Token>,
    pub(crate) timeout: Nanos,
}

/// A group of clients of one kind. Events reach the actor that owns their link.
///
/// The default methods do nothing, so an actor implements only what its clients use.
pub(crate) trait Actor {
    /// Returns the links of this actor's clients.
    fn links(&self) -> Range<usize>;

    /// Replaces the random streams with those of future number `sample`.
    fn reseed(&mut self, _sample: u64) {}

    /// Schedules the first step of each client.
    fn schedule(&mut self, _: &mut Env) {}

    /// Handles [`Event::ClientStep`](crate::env::event::Event::ClientStep).
    fn step(&mut self, _: &mut Env, _: &mut Oracles, _: Nanos, _link: usize, _timer: u64) {}

    /// Whether steps are delayed while the run [is quiet](crate::env::RunStage::is_quiet).
    fn pauses_when_quiet(&self) -> bool {
        false
    }

    /// Handles the answer to a request, or its timeout if the answer is `None`.
    fn request_ended(&mut self, _: &mut Env, _: &mut Oracles, _: Nanos, _: CallId, _: Option<Answer>) -> Verdict {
        Ok(())
    }

    /// Handles a message on a watch stream. `cost` is the message's size for flow control.
    fn stream_message(
        &mut self,
        _: &mut Env,
        _: &mut Oracles,
        _: Nanos,
        _: Subscription,
        _: Bytes,
        _cost: u64,
    ) -> Verdict {
        Ok(())
    }

    /// Handles the end of a watch stream.
    fn stream_broke(&mut self, _: &mut Env, _: Nanos, _: Subscription) {}

    /// Whether the clients have finished writing. The final phase waits for this before it sends probes.
    fn is_idle(&self) -> bool {
        true
    }

    /// Returns how many notifications of changes the clients have received. The run continues while this number grows.
    fn changes_received(&self) -> usize {
        0
    }

    /// Returns the oldest revision that a client still waits for. The history is kept from that revision on.
    fn oldest_awaited_revision(&self) -> Option<Revision> {
        None
    }

    /// Compares the notifications since the last call with the history.
    fn check_notifications(&mut self, _: &mut Env, _: &mut Oracles, _: Truth<'_>) -> Verdict {
        Ok(())
    }

    /// Checks that watchers have received progress notifications, after nothing has changed for a while. The store had
    /// revision `settled` before that wait began.
    fn check_progress(&self, _: &Env, _: &Oracles, _: Nanos, _settled: Revision) -> Verdict {
        Ok(())
    }

    /// Checks at the end of the run that the clients have seen every change up to `last`, the revision of the last
    /// read.
    fn check_complete(&self, _: &mut Env, _: &mut Oracles, _: Truth<'_>, _last: Option<Revision>) -> Verdict {
        Ok(())
    }
}

/// Defines [`Actors`] from one list of fields. Checks visit the actors in the order of that list.
macro_rules! actors {
    ($($(#[$doc:meta])* $field:ident: $actor:ty,)+) => {
        /// All clients of a run.
        pub(crate) struct Actors {
            $($(#[$doc])* pub(crate) $field: $actor,)+
        }

        impl Actors {
            fn iter(&self) -> impl Iterator<Item = &dyn Actor> {
                [$(&self.$field as &dyn Actor),+].into_iter()
            }

            fn iter_mut(&mut self) -> impl Iterator<Item = &mut dyn Actor> {
                [$(&mut self.$field as &mut dyn Actor),+].into_iter()
            }
        }
    };
}

actors! {
    key_clients: KeyClients,
    watch_clients: WatchClients,
    /// The gRPC proxy that some clients use, if the run has one.
    proxy: Option<Box<Proxy>>,
    operators: Operators,
    admins: Admins,
    control_plane: ControlPlane,
    external_watches: ExternalWatches,
    grpc_calls: GrpcCalls,
    service_clients: ServiceClients,
    lock_clients: LockClients,
    v2_clients: V2Clients,
    failover_clients: FailoverClients,
    quiet_clients: Option<QuietClients>,
    restorer: Option<Restorer>,
    measuring_clients: Option<MeasuringClients>,
}

impl Actors {
    /// Draws the clients, and adds their links to `env`.
    ///
    /// Create a new actor last. Links are numbered in this order, and both schedule files and random streams depend on
    /// the numbers.
    pub(crate) fn new(env: &mut Env) -> Self {
        let (key_clients, watch_clients) = (KeyClients::new(env), WatchClients::new(env));
        let probe = env.add_client_links(1);
        assert_eq!(probe.start, env.link_of_probe());
        Self {
            key_clients,
            watch_clients,
            operators: Operators::new(env),
            admins: Admins::new(env),
            lock_clients: LockClients::new(env),
            control_plane: ControlPlane::new(env),
            grpc_calls: GrpcCalls::new(env),
            service_clients: ServiceClients::new(env),
            external_watches: ExternalWatches::default(),
            proxy: None,
            v2_clients: V2Clients::default(),
            failover_clients: FailoverClients::default(),
            quiet_clients: None,
            restorer: None,
            measuring_clients: None,
        }
    }

    /// Returns the actor that owns `link`.
    ///
    /// # Panics
    /// If no actor owns the link. The probe's link belongs to the final phase.
    pub(crate) fn on_link(&mut self, link: usize) -> &mut dyn Actor {
        self.iter_mut().find(|actor| actor.links().contains(&link)).expect("an actor owns the link")
    }

    /// Returns the topic of the tool that uses `link`, unless an ordinary client does.
    pub(crate) fn tool_on(&self, link: usize) -> Option<Topic> {
        let tools = [
            (self.admins.links(), Topic::Membership),
            (self.operators.links(), Topic::Operator),
            (self.restorer.links(), Topic::Restore),
        ];
        tools.into_iter().find(|(links, _)| links.contains(&link)).map(|(_, topic)| topic)
    }

    /// Schedules the script, if there is one, and the first step of every client.
    pub(crate) fn schedule(&mut self, env: &mut Env) {
        script::schedule(env);
        self.iter_mut().for_each(|actor| actor.schedule(env));
    }

    pub(crate) fn reseed(&mut self, sample: u64) {
        self.iter_mut().for_each(|actor| actor.reseed(sample));
    }

    pub(crate) fn are_idle(&self) -> bool {
        self.iter().all(Actor::is_idle)
    }

    pub(crate) fn proxy_awaits_member(&self) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| proxy.awaits_member())
    }

    pub(crate) fn changes_received(&self) -> usize {
        self.iter().map(Actor::changes_received).sum()
    }

    pub(crate) fn oldest_awaited_revision(&self) -> Option<Revision> {
        self.iter().filter_map(Actor::oldest_awaited_revision).min()
    }

    pub(crate) fn check_notifications(&mut self, env: &mut Env, oracles: &mut Oracles, truth: Truth<'_>) -> Verdict {
        self.iter_mut().try_for_each(|actor| actor.check_notifications(env, oracles, truth))
    }

    pub(crate) fn check_progress(&self, env: &Env, oracles: &Oracles, now: Nanos, settled: Revision) -> Verdict {
        self.iter().try_for_each(|actor| actor.check_progress(env, oracles, now, settled))
    }

    pub(crate) fn check_complete(
        &self,
        env: &mut Env,
        oracles: &mut Oracles,
        truth: Truth<'_>,
        last: Option<Revision>,
    ) -> Verdict {
        self.iter().try_for_each(|actor| {
            let verdict = actor.check_complete(env, oracles, truth, last);
            oracles.suspicions.tolerate(verdict)
        })
    }
}
