//! `lease-expiry`: takes a lease from its client, at a moment when the client relies on it.
//!
//! A lease lasts for its TTL, as etcd guarantees. With `--revoke`, a random fault revokes it instead, if waiting would
//! outlast the test or the holder's work.
//! The relay then repeats the client's renewal, so that the client learns of the loss as promptly as after an expiry.

mod target;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::target::{IDLE_TIMEOUT, Target};
use super::{FaultError, Injection, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::chaos::admin::{Holder, Lease};
use crate::chaos::injector::Injector;
use crate::chaos::lock;
use crate::chaos::picker::Outcome;
use crate::chaos::relay::Held;
use crate::chaos::request::{Intent, Lock, Request};
use crate::chaos::schedule::Fault;
use crate::chaos::traffic::{AIM_TIMEOUT, remember};

/// The longest TTL that the fault chooses. It is the default of a session in etcd's Go client.
pub(super) const TTL_MAX: Duration = Duration::from_secs(60);
/// The longest TTL that the default faults choose. Held renewals also block those of the client's other leases.
const SHORT_TTL_MAX: Duration = Duration::from_secs(15);
/// The longest TTL that a pause waits for, and a fault with `--revoke`.
pub(super) const NATURAL_TTL_MAX: Duration = Duration::from_secs(5);
/// The time after a lease's TTL that the leader has to expire it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(3);
/// How long a held write waits for the lock's next holder to write.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a held write must have left after the TTL, so that the lease can expire and the next holder can write.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
/// The least time that a held write must have left when its lease expires.
const HANDOVER_TIME_MIN: Duration = Duration::from_millis(400);
/// The number of holders that can lose their lock in one random fault.
const STRIKES_MAX: usize = 3;

const GONE: &str = "The lease is gone.";

/// When a fault revokes the lease that it waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Revoke {
    /// As soon as the fault has hit the lease's client.
    Early,
    /// After a whole TTL without a renewal. Each election extends all leases, so other faults could keep one alive forever.
    Overdue,
    /// Never, because a renewal or an election may have extended it.
    Never,
}

impl Injector {
    /// Returns the longest TTL that a random fault chooses.
    fn ttl_max(&self) -> Duration {
        if self.plan.as_ref().is_some_and(|plan| plan.takes_long_leases) { TTL_MAX } else { SHORT_TTL_MAX }
    }

    /// Returns whether the clients have granted leases, but none that a random fault would choose.
    pub(in crate::chaos) fn are_leases_too_long(&self) -> bool {
        self.relay.traffic().ttls.iter().min().is_some_and(|ttl| *ttl > self.ttl_max())
    }

    /// Returns whether clients seem to do work under a lock that a fault can aim at. Without `--revoke`, that must be a write.
    pub(in crate::chaos) fn expects_locked_work(&self) -> bool {
        let traffic = self.relay.traffic();
        let may_revoke = self.plan.as_ref().is_some_and(|plan| plan.may_revoke);
        let has_writes = traffic.has(|it| it.is_write() || it.intent == Intent::Unlock);
        !traffic.locks(|_| true).is_empty() && (may_revoke || has_writes)
    }

    /// Adds to the timeline whether `--revoke` would have tested more than this run has.
    pub(crate) fn record_unexpired_lease(&self) {
        if self.plan.as_ref().is_some_and(|plan| !plan.may_revoke && plan.faults.contains(&Fault::LeaseExpiry)) {
            let traffic = self.relay.traffic();
            let mut timeline = lock(&self.timeline);
            let is_relied_on = !traffic.renewed_leases().is_empty() || !traffic.locks(|_| true).is_empty();
            let longest = traffic.ttls.iter().copied().filter(|ttl| is_relied_on && *ttl <= TTL_MAX).max();
            timeline.unexpired_ttl = longest.filter(|ttl| *ttl > timeline.lost_ttl.max(NATURAL_TTL_MAX));
        }
    }
}

impl Injection<'_> {
    pub(super) async fn expire_lease(&self) -> Result<(), FaultError> {
        lock(&self.handle.hits).has_had_effect = Some(false);
        if !self.handle.is_random {
            return self.take_lease(self.handle.unless_stopped(self.choose_target()).await??, None).await.map(drop);
        }
        let reason = "no client renewed a lease or worked under a lock";
        let (mut target, mut held) = self.await_target(reason, self.find_target(false)).await?;
        for strikes in 1.. {
            let had_lock = target.lock.is_some();
            // Early in a run, the holder may not have begun its work yet.
            let was_idle = self.step.prefers_lock && !target.is_working;
            // The faults of single calls would keep the next holder from working at the same time.
            let outside_race = held
                .as_ref()
                .filter(|it| matches!(it.request.intent, Intent::Claim(..)) || it.request.reads_one_key())
                .map(|it| self.injector.begin_race(self.step.fault, &it.request));
            let is_missed = self.take_lease(target, held).await? == Outcome::Missed;
            // The client may have given the lease up before it expired.
            let has_lost_lease = self.handle.is_felt();
            if has_lost_lease {
                // The next fault would hide how the clients react.
                self.last().await;
            }
            let was_outside = outside_race.is_some();
            drop(outside_race);
            // The relay cannot tell which writes need the lock, or when the holder works outside the cluster.
            let may_have_missed = !has_lost_lease
                || is_missed
                || was_outside
                || (had_lock && (was_idle || self.relay.traffic().has_new_writes()));
            if !may_have_missed || strikes == STRIKES_MAX || self.handle.progress.borrow().is_in_background {
                break;
            }
            match self
                .handle
                .unless_stopped(timeout(self.step.limit.min(IDLE_TIMEOUT), self.find_target(has_lost_lease)))
                .await
            {
                Ok(Ok(next)) => (target, held) = next,
                _ => break,
            }
        }
        Ok(())
    }

    /// Holds the renewals of the target and the request `held` until the lease is gone.
    async fn take_lease(&self, target: Target, mut held: Option<Held>) -> Result<Outcome, FaultError> {
        let Target { lease, lock: held_lock, is_working } = target;
        let is_long = self.is_long(lease);
        self.handle.progress.send_modify(|progress| {
            progress.lease = Some(lease.id);
            progress.is_in_background = is_long;
        });
        let renews = move |it: &Request| matches!(it.intent, Intent::Renew(id) if id.is_none_or(|id| id == lease.id));
        let _renewals = self.relay.hold(&self.handle.hits, renews);
        held.iter().for_each(|held| held.hit(&self.handle.hits));
        let role = held_lock.as_ref().map(|it| format!(" It holds {}.", it.describe())).unwrap_or_default();
        self.record(&format!("Stalled the renewals of lease {:016x} (TTL {}s).{role}", lease.id, lease.granted_ttl));
        self.explain("the lease was not lost while a client renewed it");

        let check = held.take_if(|held| held.request.reads_one_key());
        let write = held.take_if(|held| held.request.is_write() || held.request.intent == Intent::Unlock);
        let can_wait = write.as_ref().map_or(!is_working, |it| it.request.time_left() >= lease.ttl() + HANDOVER_TIME);
        let is_early = self.may_revoke() && (!can_wait || lease.ttl() > NATURAL_TTL_MAX);
        if is_early && !held.as_ref().is_some_and(|held| renews(&held.request)) {
            self.relay.repeat_renewal(lease.id);
        }
        let revoke = match is_early {
            true => Revoke::Early,
            false if is_long || !self.handle.is_random => Revoke::Overdue,
            false => Revoke::Never,
        };
        let loss = async {
            let event = self.until_gone(lease, revoke).await?;
            if event != GONE {
                lock(&self.handle.hits).has_had_effect = None;
                let mut timeline = lock(&self.injector.timeline);
                timeline.lost_ttl = timeline.lost_ttl.max(lease.ttl());
            }
            self.record(event);
            Ok(())
        };
        let outcome = match (write.or(check), held_lock) {
            (Some(check), Some(held_lock)) if check.request.reads_one_key() => {
                self.lose_after_check(check, held_lock, loss).await?
            }
            (Some(write), Some(held_lock)) => self.lose_during(write, lease, &held_lock, loss).await?,
            (None, Some(held_lock)) if self.step.prefers_lock && !is_early => {
                self.lose_during_any_write(lease, &held_lock, loss).await?
            }
            _ => {
                self.handle.unless_stopped(loss).await??;
                // After a revocation, only the reply to its renewal can tell the client of the loss.
                if !is_early {
                    self.last().await;
                }
                Outcome::Hit
            }
        };
        self.record("Delivered the delayed data.");
        Ok(outcome)
    }

    /// Lets the holder `check` its lock, but holds the reply until the lock has a new holder. Both then begin to work.
    async fn lose_after_check(
        &self,
        check: Held,
        held_lock: Lock,
        loss: impl Future<Output = Result<(), FaultError>>,
    ) -> Result<Outcome, FaultError> {
        let request = check.request.clone();
        let reply = self.relay.catch_reply(move |it, _| *it == request);
        drop(check);
        let Ok(Ok(reply)) = timeout(SUCCESSOR_TIMEOUT, reply).await else { return Ok(Outcome::Missed) };
        self.record(&format!("Held the reply to {}.", reply.request.introduce()));
        let claimed =
            self.relay.next_commit(move |it| matches!(&it.intent, Intent::Claim(lock, _) if *lock == held_lock));
        self.handle.unless_stopped(loss).await??;
        self.hold_during(&reply, async { _ = timeout(AIM_TIMEOUT, claimed).await }).await;
        Ok(Outcome::Hit)
    }

    /// Waits for the `loss` of the lease of an idle holder. If a client writes meanwhile, continues as [`Self::lose_during`].
    async fn lose_during_any_write(
        &self,
        mut lease: Lease,
        held_lock: &Lock,
        loss: impl Future<Output = Result<(), FaultError>>,
    ) -> Result<Outcome, FaultError> {
        let began = Instant::now();
        let mut loss = std::pin::pin!(loss);
        tokio::select! {
            lost = self.handle.unless_stopped(&mut loss) => {
                lost??;
                self.last().await;
                Ok(Outcome::Hit)
            }
            write = self.relay.catch(Request::is_write) => {
                lease.remaining_ttl -= began.elapsed().as_secs() as i64;
                self.lose_during(write, lease, held_lock, loss).await
            }
        }
    }

    /// Waits for the `loss` of `lease`, and makes `write` arrive after a write of the lock's next holder. The write may
    /// be any client's, because a holder can write on a connection on which it has never named its lease.
    ///
    /// If the lease would outlast the deadline of `write`, a later write of the same kind takes its place.
    async fn lose_during(
        &self,
        write: Held,
        lease: Lease,
        held_lock: &Lock,
        loss: impl Future<Output = Result<(), FaultError>>,
    ) -> Result<Outcome, FaultError> {
        let first = write.request.clone();
        self.relay.traffic().record_strike(&first);
        let renewed_at = self.relay.traffic().renewed_at(lease.id);
        let is_in_time = |write: &Held, lease: Lease| {
            let life = lease.time_left(renewed_at.map(|at| at.elapsed()));
            self.may_revoke() || (life <= SHORT_TTL_MAX && life + HANDOVER_TIME_MIN <= write.request.time_left())
        };
        let mut current = Some(write).filter(|write| is_in_time(write, lease));
        let mut race = None;
        let hold_writes = async {
            if current.is_none() {
                sleep(lease.time_left(None).saturating_sub(NATURAL_TTL_MAX)).await;
            }
            race = Some(self.injector.begin_race(self.step.fault, &first));
            loop {
                if let Some(write) = &current {
                    write.hit(&self.handle.hits);
                    let is_holders = write.leases().contains(&lease.id);
                    let origin = if is_holders { "under that lock" } else { "by the holder or another client" };
                    self.record(&format!("Held {} that was sent {origin}.", write.request.introduce()));
                    sleep(write.request.time_left()).await;
                }
                current = None;
                let pattern = first.pattern();
                let write = self.relay.catch(move |it| it.pattern() == pattern).await;
                if let Ok(Ok(holders)) = timeout(AIM_TIMEOUT, self.holders(vec![held_lock.clone()])).await
                    && holders.iter().any(|holder| holder.lease.id == lease.id && is_in_time(&write, holder.lease))
                {
                    current = Some(write);
                }
            }
        };
        tokio::select! {
            biased;
            () = hold_writes => {}
            lost = self.handle.unless_stopped(loss) => lost??,
        }
        let Some(write) = current else { return Ok(Outcome::Missed) };
        let outcome = self.handle.unless_stopped(self.until_succeeded(&write.request, held_lock)).await;
        remember(&mut self.relay.traffic().overtaken, write.request.clone());
        // The write goes first, because a client may cancel it when a renewal reports the loss.
        drop(write);
        sleep(POLL_INTERVAL).await;
        drop(race);
        Ok(outcome.unwrap_or(Outcome::Alone))
    }

    /// Returns whether this fault would have to wait for `lease` in the background.
    fn is_long(&self, lease: Lease) -> bool {
        self.handle.is_random && !self.may_revoke() && lease.ttl() > SHORT_TTL_MAX
    }

    fn may_revoke(&self) -> bool {
        self.handle.is_random && self.injector.plan.as_ref().is_some_and(|plan| plan.may_revoke)
    }

    /// Returns the current holders of `locks`, apart from those whose TTL exceeds [`TTL_MAX`].
    pub(super) async fn holders(&self, locks: Vec<Lock>) -> Result<Vec<Holder>, FaultError> {
        let mut holders = Vec::new();
        if !locks.is_empty() {
            let admin = self.admin().await?;
            for lock in locks {
                holders.extend(admin.holder(lock).await?.filter(|holder| holder.lease.ttl() <= TTL_MAX));
            }
        }
        Ok(holders)
    }

    /// Waits until `lease` is gone, and returns the event for the timeline.
    pub(super) async fn until_gone(&self, mut lease: Lease, revoke: Revoke) -> Result<&'static str, FaultError> {
        let (began, due) = (Instant::now(), lease.ttl() + EXPIRY_MARGIN);
        while began.elapsed() < due + RECOVERY_TIMEOUT {
            // Another fault can make any of these calls fail.
            if let Ok(admin) = self.admin().await {
                loop {
                    if revoke == Revoke::Early && lock(&self.handle.hits).has_any() {
                        // The command may fail before the reply arrives.
                        lock(&self.injector.timeline).has_revoked = true;
                        if admin.revoke(lease.id).await.is_ok() {
                            return Ok("Revoked the lease before its TTL, as an operator can.");
                        }
                    }
                    let Ok(current) = admin.lease(lease.id).await else { break };
                    match current {
                        None if lease.remaining_ttl <= 1 => return Ok("The lease has expired."),
                        None => return Ok(GONE),
                        Some(current) if began.elapsed() < due || revoke == Revoke::Never => lease = current,
                        Some(_) => match admin.revoke(lease.id).await {
                            Ok(()) => return Ok("Revoked the lease, because it has outlived its TTL."),
                            Err(_) => break,
                        },
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(FaultError::LeaseAlive)
    }

    /// Gives the next holder of the lock time to commit a write like the held one, or to the same key.
    async fn until_succeeded(&self, held: &Request, lost: &Lock) -> Outcome {
        let late = held.clone();
        let similar = self.relay.next_commit(move |it| match late.intent {
            // A late unlock does harm only between the next holder's claim and its own unlock.
            Intent::Unlock => matches!(it.intent, Intent::Claim(..)) && late.keys.are_written_by(&it.keys),
            _ => it.pattern() == late.pattern() || late.keys.are_written_by(&it.keys),
        });
        let is_contended = self.relay.traffic().is_contended(lost);
        let limit = if is_contended { SUCCESSOR_TIMEOUT } else { self.step.duration };
        if timeout(limit.min(self.step.limit).min(held.time_left()), similar).await.is_ok() {
            self.record(&format!("A similar write has overtaken the {}.", held.describe()));
            return Outcome::Hit;
        }
        if is_contended { Outcome::Missed } else { Outcome::Alone }
    }
}
