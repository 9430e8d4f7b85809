//! Faults that the oracle of a whole year could not judge, because they destroy data or last for days. Each scene has one.

use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_member::archive::{
    Config, Job, ReadError, Target, Task, Timeline, forks, read_timelines, restore, state_at,
};

use super::cluster::{Cluster, MEMBERS, date};
use super::{DAY, HOUR, MINUTE};
use crate::components::{Outcome, below};
use crate::devices::backend::SimBackends;
use crate::devices::bucket::Condition;
use crate::devices::time::{Nanos, SECOND};

const RETENTION_DAYS: u64 = 5;

/// Returns a cluster that has archived a few writes on each of `days` days.
pub(super) fn aged(days: u64, seed: u64) -> Cluster {
    let mut config = Config::new(Duration::from_secs(1));
    (config.retention, config.object_bytes) = (Some(Duration::from_nanos(RETENTION_DAYS * DAY)), 16 << 10);
    let mut cluster = Cluster::new(config, Rng::new(seed));
    cluster.load(1, 10 * MINUTE);
    cluster.load(4 * days, 6 * HOUR);
    cluster
}

impl Cluster {
    pub(super) fn load(&mut self, writes: u64, pause: Nanos) {
        for _ in 0..writes {
            self.write();
            self.run_until(self.now + pause);
        }
    }

    /// Returns the names that contain `text`, oldest first.
    pub(super) fn names(&self, text: &str) -> Vec<String> {
        self.bucket.objects.0.keys().filter(|name| name.contains(text)).cloned().collect()
    }

    /// Removes the object that `back` later ones with this `text` follow.
    fn lose(&mut self, text: &str, back: usize) {
        let names = self.names(text);
        self.bucket.objects.0.remove(&names[names.len() - 1 - back]);
    }

    pub(super) fn timeline(&mut self) -> Timeline {
        read_timelines(&mut self.bucket.objects).expect("the bucket can be listed").remove(0)
    }

    fn is_failing(&self, task: Task) -> bool {
        self.report().failing.iter().any(|(failing, _)| *failing == task)
    }
}

pub(crate) fn locked_young_objects(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(RETENTION_DAYS + 2, rng.next_u64());
    let oldest = cluster.names("/base/").remove(0);
    cluster.bucket.condition = Condition::LockedFrom(cluster.timeline().ranges()[0].last.index);
    cluster.load(600, 5 * SECOND);
    cluster.load(5, 6 * HOUR);
    suspect_unless!(cluster.is_failing(Task::Deletion), "the refused deletions are not reported");
    suspect_unless!(cluster.names(&oldest).is_empty(), "{oldest} has not expired");
    Ok(())
}

pub(crate) fn lifecycle_rule(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(4 + rng.below(5), rng.next_u64());
    suspect_unless!(cluster.report().gaps == 0, "expiry counts as a loss");
    cluster.load(1, 2 * HOUR);
    for name in cluster.names("/base/").iter().rev().skip(2) {
        cluster.bucket.objects.0.remove(name);
    }
    cluster.load(1, 3 * HOUR);
    suspect_unless!(cluster.report().gaps == 1, "the loss of the oldest bases gives {:?}", cluster.report());
    Ok(())
}

pub(crate) fn damage_before_election(rng: &mut Rng) -> Outcome {
    let (mut cluster, is_lost) = (aged(0, rng.next_u64()), rng.chance(1, 2));
    cluster.load(8, 10 * SECOND);
    if is_lost {
        cluster.lose("/log/", 1 + below(rng, 6));
    } else {
        cluster.bucket.objects.1 = cluster.names("/base/").into_iter().collect();
    }
    cluster.elect(below(rng, MEMBERS));
    cluster.load(6, 10 * SECOND);
    suspect_unless!(cluster.report().gaps == u64::from(is_lost), "the new leader reports {:?}", cluster.report());
    restore(&cluster.timeline(), Target::Latest, &mut cluster.bucket.objects, &mut SimBackends::new(Rng::new(0), 1))?;
    Ok(())
}

pub(crate) fn unreadable_merges(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(0, rng.next_u64());
    cluster.bucket.condition = Condition::Unreadable("/log/");
    cluster.load(30, 20 * MINUTE);
    suspect_unless!(cluster.is_failing(Task::Merge), "merging has stopped silently");
    cluster.bucket.condition = Condition::Healthy;
    cluster.load(1, 3 * HOUR);
    suspect_unless!(cluster.report().failing.is_empty(), "the report does not end: {:?}", cluster.report());
    Ok(())
}

pub(crate) fn unreadable_bases(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(0, rng.next_u64());
    cluster.bucket.condition = Condition::Unreadable("/base/");
    cluster.load(12, HOUR);
    let bases = cluster.names("-last").len();
    suspect_unless!(cluster.is_failing(Task::Base) && bases < 20, "half a day has left {bases} bases");
    Ok(())
}

pub(crate) fn merged_clock_step(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(0, rng.next_u64());
    cluster.load(10, 10 * SECOND);
    cluster.set_clock(cluster.leader, if rng.chance(1, 2) { 60 } else { -60 });
    cluster.load(20, 10 * SECOND);
    cluster.load(1, 2 * HOUR);
    suspect_unless!(cluster.names("/log/").len() < 10, "nothing was merged");
    require!(!cluster.timeline().clock_steps().is_empty(), "the step of the clock is invisible");
    Ok(())
}

pub(crate) fn corrected_clock(rng: &mut Rng) -> Outcome {
    let (mut cluster, ahead) = (aged(0, rng.next_u64()), if rng.chance(1, 2) { 60 } else { -60 });
    cluster.load(20, 5 * SECOND);
    cluster.set_clock(cluster.leader, ahead);
    cluster.load(60, 5 * SECOND);
    let during = date(cluster.now - 150 * SECOND, 0);
    cluster.set_clock(cluster.leader, 0);
    cluster.load(40, 5 * SECOND);
    let state = state_at(&cluster.timeline(), during, &mut cluster.bucket.objects);
    require!(matches!(state, Err(ReadError::Ambiguous { .. })), "a time under a wrong clock gives {state:?}");
    state_at(&cluster.timeline(), date(cluster.now - MINUTE, 0), &mut cluster.bucket.objects)?;
    Ok(())
}

pub(crate) fn step_within_pause(rng: &mut Rng) -> Outcome {
    let (mut cluster, behind) = (aged(0, rng.next_u64()), below(rng, 2));
    cluster.load(3, 10 * MINUTE);
    let [earlier, repeated] = [15 * MINUTE, 20 * SECOND].map(|age| date(cluster.now - age, 0));
    cluster.set_clock(behind, -60);
    if behind != cluster.leader {
        cluster.elect(behind);
    }
    cluster.load(20, 10 * SECOND);
    let state = state_at(&cluster.timeline(), repeated, &mut cluster.bucket.objects);
    require!(matches!(state, Err(ReadError::Ambiguous { .. })), "a time that was shown twice gives {state:?}");
    state_at(&cluster.timeline(), earlier, &mut cluster.bucket.objects)?;
    Ok(())
}

pub(crate) fn damage_after_gap(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(0, rng.next_u64());
    cluster.bucket.condition = Condition::Down;
    cluster.load(2_500, SECOND);
    // The first attempts at a base fail, so it is later than the gap's mark.
    for _ in 0..2 {
        cluster.bucket.condition = if rng.chance(1, 2) { Condition::Full } else { Condition::HeadsOnly };
        cluster.load(rng.below(8), 10 * MINUTE);
        cluster.elect(below(rng, MEMBERS));
    }
    cluster.bucket.condition = Condition::Healthy;
    cluster.load(5, 6 * HOUR);
    for is_known in [true, false] {
        let timeline = cluster.timeline();
        let [before, after] = timeline.ranges()[..] else { return Err("the archive must have one gap".into()) };
        let is_right = timeline.is_known_gap(before.last, after.first) == is_known;
        require!(is_right, "the gap before {after} is misjudged, with the marks {:?}", cluster.names("-gap"));
        // A former leader may have finished its base too.
        (2..cluster.names("-last").len()).for_each(|_| cluster.lose("-last", 1));
    }
    Ok(())
}

/// Returns a cluster and a copy of it, which have since applied different entries.
fn forked(seed: u64) -> [Cluster; 2] {
    [1, 2].map(|leader| {
        let mut cluster = aged(0, seed);
        (0..leader).for_each(|_| cluster.elect(leader));
        cluster.load(6, 10 * SECOND);
        cluster
    })
}

pub(crate) fn shared_timeline(rng: &mut Rng) -> Outcome {
    let [original, mut copy] = forked(rng.next_u64());
    copy.bucket.objects.0.extend(original.bucket.objects.0);
    let timeline = copy.timeline();
    let revision = timeline.ranges()[0].last.revision;
    for target in [Target::Latest, Target::Time(date(copy.now - 25 * SECOND, 0)), Target::Revision(revision)] {
        let error = restore(&timeline, target, &mut copy.bucket.objects, &mut SimBackends::new(Rng::new(0), 1)).err();
        require!(matches!(error, Some(ReadError::Forked(_) | ReadError::Fork { .. })), "{target} gives {error:?}");
    }
    copy.load(2, HOUR);
    let report = copy.report();
    require!(report.is_current && report.timeline != Some(timeline.id()), "the copy stays on a fork: {report:?}");
    require!(report.forked == Some(timeline.id()), "the fork is not reported: {report:?}");
    Ok(())
}

pub(crate) fn damaged_fork(rng: &mut Rng) -> Outcome {
    let [mut original, mut copy] = forked(rng.next_u64());
    let writer = original.names("/log/").pop().and_then(|it| it.rsplit('-').next()?.parse().ok()).ok_or("no writer")?;
    original.lose(&format!("-{writer}"), 3 + below(rng, 3));
    copy.bucket.objects.0.extend(original.bucket.objects.0);

    let (timeline, objects) = (copy.timeline(), &mut copy.bucket.objects);
    require!(forks(&timeline, objects)?.len() == 1, "a lost segment hides the fork");
    let error = restore(&timeline.branch(writer), Target::Latest, objects, &mut SimBackends::new(Rng::new(0), 1)).err();
    require!(matches!(error, Some(ReadError::Unrestorable { .. })), "the end of a broken branch gives {error:?}");
    Ok(())
}

pub(crate) fn copies_with_same_effects(rng: &mut Rng) -> Outcome {
    let seed = rng.next_u64();
    let [original, mut copy] = [(1, SECOND / 10), (2, 10 * SECOND)].map(|(leader, pause)| {
        let mut cluster = aged(0, seed);
        cluster.elect(leader);
        cluster.load(6, pause);
        cluster.load(2, MINUTE);
        cluster
    });
    copy.bucket.objects.0.extend(original.bucket.objects.0);
    let timeline = copy.timeline();
    for target in [Target::Latest, Target::Revision(timeline.ranges()[0].last.revision)] {
        let error = restore(&timeline, target, &mut copy.bucket.objects, &mut SimBackends::new(Rng::new(0), 1)).err();
        require!(error.is_none(), "{target} gives {error:?}");
    }
    Ok(())
}

pub(crate) fn order_with_wrong_clock(rng: &mut Rng) -> Outcome {
    let (mut cluster, year) = (aged(4, rng.next_u64()), 365 * 86_400);
    let oldest = cluster.names("/base/").remove(0);
    for (leader, operator) in [(0, year), (year, 0), (year, year)] {
        cluster.set_clock(cluster.leader, leader);
        cluster.order(Job::Expire(date(cluster.now, operator))).ok_or("the expiry does not end")??;
        let has_expired = cluster.names(&oldest).is_empty();
        require!(has_expired == (leader == operator), "wrong expiry with clocks {leader} s and {operator} s ahead");
    }
    Ok(())
}

pub(crate) fn bases_with_wrong_clock(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(4, rng.next_u64());
    let oldest = cluster.names("/base/").remove(0);
    cluster.set_clock(cluster.leader, 365 * 86_400);
    for _ in 0..4 {
        cluster.load(1, HOUR);
        cluster.order(Job::Base).ok_or("the order does not end")??;
    }
    cluster.load(1, HOUR);
    require!(!cluster.names(&oldest).is_empty(), "a clock that has been wrong for five hours expires a base");
    cluster.load(8, 12 * HOUR);
    suspect_unless!(cluster.names(&oldest).is_empty(), "a clock that has stayed ahead for four days is not trusted");
    Ok(())
}

pub(crate) fn ordered_base(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(0, rng.next_u64());
    for condition in [Condition::Healthy, Condition::Full, Condition::Healthy] {
        cluster.bucket.condition = condition;
        cluster.load(1 + rng.below(3), MINUTE);
        let (outcome, timeline) = (cluster.order(Job::Base).ok_or("the order does not end")?, cluster.timeline());
        let is_stored = timeline.bases().last().map(|it| it.index) == timeline.ranges().pop().map(|it| it.last.index);
        let is_right = outcome.is_ok() == is_stored && is_stored == (condition == Condition::Healthy);
        suspect_unless!(is_right, "{condition:?} gives {outcome:?} and {:?}", cluster.names("/base/"));
    }
    cluster.kept_bytes = 1 << 30;
    cluster.load(1, MINUTE);
    suspect_unless!(cluster.order(Job::Base) != Some(Ok(())), "a base continues although it keeps too much old data");
    Ok(())
}

pub(crate) fn unlistable_timeline(rng: &mut Rng) -> Outcome {
    let [mut cluster, mut other] = [0; 2].map(|days| aged(days, rng.next_u64()));
    let (expected, hidden) = (cluster.timeline().ranges(), other.timeline().id());
    let objects = &mut cluster.bucket.objects;
    objects.0.extend(other.bucket.objects.0);
    objects.1.extend([String::new(), hidden.to_string()]);
    let timelines = read_timelines(objects)?;
    let is_right =
        |it: &Timeline| if it.id() == hidden { it.listing_error().is_some() } else { it.ranges() == expected };
    require!(timelines.len() == 2 && timelines.iter().all(is_right), "the timelines are {timelines:?}");
    Ok(())
}

pub(crate) fn quiet_original(rng: &mut Rng) -> Outcome {
    let [mut original, mut copy] = [rng.next_u64(); 2].map(|seed| aged(4, seed));
    copy.elect(1);
    copy.load(30, 10 * SECOND);
    original.bucket.objects = copy.bucket.objects.clone();
    let (shared, year) = (copy.timeline().id(), 365 * 86_400);
    original.set_clock(original.leader, year);
    let outcome = original.order(Job::Expire(date(original.now, year)));
    require!(matches!(&outcome, Some(Err(error)) if error.contains("forked")), "the expiry gives {outcome:?}");
    original.run_until(original.now + MINUTE);
    let report = original.report();
    require!(report.forked == Some(shared) && report.is_current, "the original reports {report:?}");
    let names = original.names("");
    require!(copy.names("").iter().all(|name| names.contains(name)), "the other side has lost objects");
    Ok(())
}

pub(crate) fn lagging_successor(rng: &mut Rng) -> Outcome {
    let (mut cluster, mut moments) = (aged(0, rng.next_u64()), Vec::new());
    let mut write = |cluster: &mut Cluster, is_inherited: bool| {
        for _ in 0..4 {
            cluster.load(1, 5 * SECOND);
            moments.push((date(cluster.now - SECOND, 0), cluster.server.store.view().revision(), is_inherited));
        }
        cluster.load(1, 5 * SECOND);
    };
    write(&mut cluster, false);
    cluster.bucket.condition = Condition::Down;
    for hung in [None, Some(1), None] {
        cluster.hang(hung);
        write(&mut cluster, true);
    }
    if rng.chance(1, 2) {
        // The successor's first segment then has no entry of its own term, so only the marks show who has dated it.
        cluster.load(200, SECOND / 10);
    }
    cluster.elect(1);
    cluster.restart(0);
    cluster.bucket.condition = Condition::Healthy;
    write(&mut cluster, false);
    // The second round reads merged segments.
    for pause in [MINUTE, 2 * HOUR] {
        cluster.load(1, pause);
        let (timeline, objects) = (cluster.timeline(), &mut cluster.bucket.objects);
        for &(time, revision, is_inherited) in &moments {
            let named = state_at(&timeline, time, objects);
            if is_inherited && matches!(named, Err(ReadError::Ambiguous { .. })) {
                continue;
            }
            let named = named?;
            require!(named.revision == revision, "the time of revision {revision} gives {named:?}");
        }
    }
    Ok(())
}

pub(crate) fn slow_head(rng: &mut Rng) -> Outcome {
    let mut cluster = aged(0, rng.next_u64());
    let timeline = cluster.report().timeline;
    if rng.chance(1, 3) && cluster.server.store.view().archive().timeline.is_some() {
        cluster.bucket.objects.1 = cluster.names("heads/").into_iter().collect();
    } else {
        cluster.bucket.condition = Condition::SlowHeads((8 + rng.below(30)) * SECOND);
    }
    cluster.elect(1);
    cluster.load(1, 10 * MINUTE);
    let report = cluster.report();
    suspect_unless!(
        report.timeline == timeline && report.is_current && report.error.is_none(),
        "the leader has {report:?}"
    );
    Ok(())
}

pub(crate) fn previewed_expiry(rng: &mut Rng) -> Outcome {
    let (mut cluster, ahead) = (aged(4, rng.next_u64()), 86_400 * rng.below(6).cast_signed());
    cluster.set_clock(cluster.leader, ahead);
    let (before, today) = (cluster.names(""), date(cluster.now, ahead));
    cluster.order(Job::Preview(today)).ok_or("the preview does not end")??;
    require!(cluster.names("") == before, "the preview has changed the archive");
    let preview = cluster.report().preview;
    cluster.order(Job::Expire(today)).ok_or("the expiry does not end")??;
    let (deleted, first) = (before.len() - cluster.names("").len(), cluster.timeline().bases().next());
    suspect_unless!(deleted as u64 == preview.objects, "{deleted} objects expire after {preview:?}");
    suspect_unless!(deleted == 0 || preview.first == first, "the archive starts at {first:?} after {preview:?}");
    suspect_unless!(cluster.report().oldest == first, "the archive starts at {first:?}, unlike {:?}", cluster.report());
    Ok(())
}
