//! Decides whether a leader leaves, for whom, and when it tries again. It sees only [`Facts`] and [`News`].
//!
//! - A leader with a fault leaves for the best voter. Its attempts rotate, because a target may hang or refuse.
//! - A busy leader stays. A choked one cannot tell its own link from links that are all too slow, so its handover is an
//!   experiment. A successor that is clearly slower hands back. The next experiment then has to wait, each time twice as long.
//! - A healthy leader leaves for a higher priority, after that member's probation. Each such handover doubles the member's next
//!   probation, until it has led for ten minutes or has left for a priority or for a client. It stays if that member has
//!   proved too slow for the current writes.
//!
//! To add a reason, add its variant, its condition in [`Policy::fault`], and a scenario in `core/testdata/handover`.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::attempts::{Attempts, Goal};
use super::facts::{Candidate, Decision, Facts, News};
use super::reason::HandoverReason;
use crate::replica::bottleneck::period;
use crate::replica::lag::lag_max;
use crate::{Instant, LogIndex, NodeId, Term};

/// The successor of a choked leader is on trial for this many periods. It has helped once no write has waited for as long.
const TRIAL_PERIODS: u32 = 30;
/// A measurement of another leader's links is forgotten after this time, because they may have been repaired.
const THROUGHPUT_MEMORY: Duration = Duration::from_secs(7_200);
/// A member that has led for this long has the shortest probation again.
const REIGN_MIN: Duration = Duration::from_secs(600);
/// The leader waits for a better volunteer whose probation ends within this time, so that one handover is enough.
const FORESIGHT: Duration = Duration::from_secs(5);

/// How well a voter would lead. An earlier field outranks all later ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Merit {
    is_intact: bool,
    /// After a fault, a voter that has not been tried comes first, and then the one that was tried longest ago.
    last_tried: Reverse<Option<Instant>>,
    has_room: bool,
    /// In a handover for speed, a follower whose link is not overloaded is probably behind the same bottleneck.
    is_beyond_bottleneck: bool,
    /// In a handover for speed, the measured throughput. A voter without one comes first, because trying it shows more.
    throughput: u64,
    earned_priority: u64,
    applied: LogIndex,
    succession: Reverse<Duration>,
    matched: LogIndex,
    id: NodeId,
}

#[derive(Clone, Debug)]
pub(super) struct Policy {
    member: NodeId,
    election_timeout: Duration,
    attempts: Attempts,
    /// The bytes per second that each earlier leader could commit, and when it reported that.
    throughputs: BTreeMap<NodeId, (u64, Instant)>,
    /// The term in which a choked leader has last announced its handover, and when.
    experiment: Option<(Term, Instant)>,
    /// The streak that this member has announced as a leader, and when. It counts for this member only once another one leads,
    /// because a failed transfer must be retried.
    own_streak: Option<(u32, Instant)>,
    last_busy: Instant,
    last_choked: Option<Instant>,
    /// The term and the commit index at which this member last left for [`HandoverReason::NoCommit`]. It does not do so at
    /// that index in a later term, because the silent voters are then probably down.
    stuck_at: Option<(Term, LogIndex)>,
}

/// Returns whether the throughput `one` is lower than `other` by more than the error of a measurement.
fn is_clearly_slower(one: u64, other: u64) -> bool {
    one < other / 4 * 3
}

impl Policy {
    pub(super) fn new(member: NodeId, election_timeout: Duration) -> Self {
        let attempts = Attempts::new(election_timeout);
        Self {
            member,
            election_timeout,
            attempts,
            throughputs: BTreeMap::new(),
            experiment: None,
            own_streak: None,
            last_busy: Instant(0),
            last_choked: None,
            stuck_at: None,
        }
    }

    /// Records what the leader `from` has announced in `term`.
    pub(super) fn hear(&mut self, now: Instant, term: Term, from: NodeId, news: News) {
        match news {
            News::Yielded { to, count } => {
                self.attempts.forgive(Goal::Prefer(from));
                self.attempts.forgive(Goal::FindFasterLink);
                self.attempts.record(Goal::Prefer(to), count, now);
            }
            News::Choked { streak } => {
                self.attempts.record(Goal::FindFasterLink, streak, now);
                self.experiment = Some((term, now));
            }
            News::Throughput(throughput) => _ = self.throughputs.insert(from, (throughput, now)),
        }
    }

    /// Notes that `leader` has led since `since`, and forgets what no longer matters.
    pub(super) fn observe(&mut self, now: Instant, leader: Option<NodeId>, since: Instant) {
        let has_successor = leader.is_some_and(|leader| leader != self.member);
        if let Some((streak, at)) = self.own_streak.take_if(|_| has_successor)
            && now < at + self.trial()
        {
            self.attempts.record(Goal::FindFasterLink, streak, now);
        }
        self.attempts.expire(now);
        self.throughputs.retain(|_, (_, at)| now < *at + THROUGHPUT_MEMORY);
        if let Some(leader) = leader.filter(|_| now >= since + REIGN_MIN) {
            self.attempts.forgive(Goal::Prefer(leader));
        }
    }

    /// Returns the throughput that another leader has announced last, and when it did.
    pub(super) fn latest_throughput(&self) -> Option<(u64, Instant)> {
        self.throughputs.values().copied().max_by_key(|(_, at)| *at)
    }

    /// Returns whether this member has been choked within the time of a trial. Followers refuse large writes after a timeout,
    /// so a lasting overload chokes a leader in waves.
    pub(super) fn was_choked(&self, now: Instant) -> bool {
        self.last_choked.is_some_and(|at| now < at + self.trial())
    }

    fn trial(&self) -> Duration {
        period(self.election_timeout) * TRIAL_PERIODS
    }

    /// Decides whether this leader leaves by itself. Call it about once per heartbeat.
    pub(super) fn decide(&mut self, facts: &Facts) -> Option<Decision> {
        self.judge_experiment(facts);
        if facts.is_transferring {
            return None;
        }
        let reason = self.fault(facts).unwrap_or(HandoverReason::Priority);
        let is_urgent = matches!(reason, HandoverReason::Diverged | HandoverReason::Damaged);
        if !is_urgent && !self.attempts.remaining_pause(Goal::Leave(facts.term), facts.now).is_zero() {
            return None;
        }
        let to = self.successor(facts, reason)?;
        Some(self.leave(facts, to, reason))
    }

    /// Chooses the successor of a leader that stops.
    pub(super) fn stop(&mut self, facts: &Facts) -> Option<Decision> {
        let to = self.successor(facts, HandoverReason::Stopping)?;
        Some(self.leave(facts, to, HandoverReason::Stopping))
    }

    /// Follows a client's request, unless `to` cannot lead.
    pub(super) fn move_to(&mut self, facts: &Facts, to: NodeId) -> Option<Decision> {
        facts.candidates.iter().any(|it| it.id == to).then(|| self.leave(facts, to, HandoverReason::Requested))
    }

    /// Ends the pause after a single experiment that has helped.
    fn judge_experiment(&mut self, facts: &Facts) {
        if facts.is_busy {
            self.last_busy = facts.now;
        }
        if facts.is_choked {
            self.last_choked = Some(facts.now);
        }
        if let Some(series) = self.attempts.series(Goal::FindFasterLink)
            && series.count == 1
            && self.last_choked < Some(series.last)
            && facts.now >= series.last.max(self.last_busy) + self.trial()
        {
            self.attempts.forgive(Goal::FindFasterLink);
        }
    }

    /// Returns the first reason for which this leader cannot do its work.
    fn fault(&self, facts: &Facts) -> Option<HandoverReason> {
        use HandoverReason::*;
        let lag_max = lag_max(self.election_timeout);
        // If only one link is overloaded, the follower may be the cause.
        let is_limited = facts.is_busy && facts.candidates.iter().filter(|it| it.is_overloaded).count() > 1;
        // Calls have failed with the predecessor, so a slower successor need not wait until they fail again.
        let is_on_trial =
            self.experiment.is_some_and(|(term, at)| facts.term == term.next() && facts.now < at + self.trial());
        let is_available = |reason| facts.candidates.iter().any(|it| self.is_eligible(facts, it, reason));
        let may_experiment = self.attempts.remaining_pause(Goal::FindFasterLink, facts.now).is_zero();
        let was_stuck = self.stuck_at.is_some_and(|(term, commit)| term < facts.term && commit == facts.commit);
        let conditions = [
            (Diverged, facts.is_diverged),
            (Damaged, facts.is_damaged),
            (SlowLog, facts.log_lag >= lag_max),
            (SlowApply, facts.apply_lag >= lag_max),
            (NoSpace, facts.lacks_room),
            (SlowRead, facts.is_read_stuck),
            (FasterLink, is_limited && (facts.is_choked || is_on_trial) && is_available(FasterLink)),
            (SlowLink, is_limited && facts.is_choked && may_experiment && is_available(SlowLink)),
            (NoCommit, facts.commit_lag >= lag_max && !was_stuck),
        ];
        conditions.into_iter().find_map(|(reason, holds)| holds.then_some(reason))
    }

    /// Returns the best voter that would remedy `reason`.
    fn successor(&self, facts: &Facts, reason: HandoverReason) -> Option<NodeId> {
        let eligible = facts.candidates.iter().filter(|it| self.is_eligible(facts, it, reason));
        eligible.max_by_key(|it| self.merit(facts, it, reason)).map(|it| it.id)
    }

    fn is_eligible(&self, facts: &Facts, candidate: &Candidate, reason: HandoverReason) -> bool {
        match reason {
            HandoverReason::SlowLink => !self.is_slower(facts, candidate),
            // Each such handover needs a lower measurement than the one before it, so they cannot continue for long.
            HandoverReason::FasterLink => {
                let own = facts.throughput.or(facts.throughput_max);
                own.zip(self.throughput_of(candidate)).is_some_and(|(own, theirs)| is_clearly_slower(own, theirs))
            }
            HandoverReason::Priority => {
                let priority = self.earned_priority(facts, candidate, Duration::ZERO);
                priority > facts.priority
                    && facts.is_settled
                    && candidate.offer.is_some_and(|offer| offer.is_fresh)
                    && facts.candidates.iter().all(|other| self.earned_priority(facts, other, FORESIGHT) <= priority)
            }
            _ => true,
        }
    }

    fn merit(&self, facts: &Facts, candidate: &Candidate, reason: HandoverReason) -> Merit {
        let is_for_speed = matches!(reason, HandoverReason::SlowLink | HandoverReason::FasterLink);
        let Candidate { id, applied, succession, matched, .. } = *candidate;
        Merit {
            is_intact: !candidate.is_damaged,
            last_tried: Reverse(self.attempts.last_tried(id).filter(|_| reason.is_fault())),
            has_room: !candidate.lacks_room,
            is_beyond_bottleneck: is_for_speed && candidate.is_overloaded,
            throughput: self.throughput_of(candidate).filter(|_| is_for_speed).unwrap_or(u64::MAX),
            earned_priority: self.earned_priority(facts, candidate, Duration::ZERO),
            applied,
            succession,
            matched,
            id,
        }
    }

    fn throughput_of(&self, candidate: &Candidate) -> Option<u64> {
        self.throughputs.get(&candidate.id).map(|(throughput, _)| *throughput)
    }

    /// Returns whether this leader has recently needed its whole link, and `candidate` is known to have a slower one.
    fn is_slower(&self, facts: &Facts, candidate: &Candidate) -> bool {
        facts.throughput.zip(self.throughput_of(candidate)).is_some_and(|(own, theirs)| is_clearly_slower(theirs, own))
    }

    /// Returns the priority of `candidate` if its probation ends `within` that time, and 0 otherwise.
    fn earned_priority(&self, facts: &Facts, candidate: &Candidate, within: Duration) -> u64 {
        let would_choke = self.throughput_of(candidate).is_some_and(|theirs| theirs < facts.workload);
        let Some(offer) = candidate.offer.filter(|_| !would_choke && !self.is_slower(facts, candidate)) else {
            return 0;
        };
        let goal = Goal::Prefer(candidate.id);
        let probation = self.attempts.pause(goal).saturating_sub(offer.fit_for);
        if probation.max(self.attempts.remaining_pause(goal, facts.now)) <= within { offer.priority } else { 0 }
    }

    /// Records an attempt, and returns it with the news for the voters.
    fn leave(&mut self, facts: &Facts, to: NodeId, reason: HandoverReason) -> Decision {
        let streak = self.attempts.count(Goal::FindFasterLink).saturating_add(1);
        let yielded = match reason {
            HandoverReason::Priority => Some(self.attempts.count(Goal::Prefer(to)).saturating_add(1)),
            // Otherwise the voters would take the end of a short reign for a failure.
            HandoverReason::Requested if self.attempts.count(Goal::Prefer(self.member)) > 0 => Some(0),
            _ => None,
        };
        let mut news = Vec::from_iter(yielded.map(|count| News::Yielded { to, count }));
        news.iter().for_each(|news| self.hear(facts.now, facts.term, self.member, *news));
        let continues_streak = match reason {
            HandoverReason::SlowLink | HandoverReason::FasterLink => true,
            HandoverReason::Priority => facts.throughput.is_some() && self.was_choked(facts.now),
            _ => false,
        };
        self.own_streak = continues_streak.then_some((streak, facts.now));
        news.extend(continues_streak.then_some(News::Choked { streak }));
        news.extend(facts.throughput.map(News::Throughput));
        if reason.is_fault() {
            reach!(HandoverRepeated if self.attempts.count(Goal::Leave(facts.term)) > 0);
            reach!(TransferTargetNamed if (facts.is_diverged || facts.is_damaged) && facts.candidates.iter().any(|it| it.is_damaged));
            self.attempts.record_leaving(facts.term, to, facts.now);
        }
        if reason == HandoverReason::NoCommit {
            self.stuck_at = Some((facts.term, facts.commit));
        }
        Decision { to, reason, news }
    }
}
