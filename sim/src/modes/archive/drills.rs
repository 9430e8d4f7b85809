//! Drills with a single fault, in which the archiver's delays, reports and costs have tight bounds. Each one starts with
//! a current archive and backlogs that lose no entry.

use std::ops::ControlFlow;
use std::time::Duration;

use quorate_core::rows::{DiskUsage, Rows as _};
use quorate_member::archive::{Action, Job, Target, Task, Timeline, WallTime};

use super::{Ending, FOREVER, STEP, Scene};
use crate::devices::bucket::{Condition, UNREADABLE_HEAD};
use crate::devices::time::{MILLI, SECOND};
use crate::env::member::Process;
use crate::oracles::archive::{Checked, Failure, dated_states};
use crate::plan::draw::one_of;

pub(super) const DRILLS: [Scene; 14] = [
    ("a steady load", |it| perform(it, steady_load)),
    ("no load", |it| perform(it, no_load)),
    ("an outage", |it| perform(it, outage)),
    ("a failover", |it| perform(it, failover)),
    ("a stale head", |it| perform_with_frequent_bases(it, stale_head)),
    ("a clean stop", |it| perform(it, clean_stop)),
    ("a lost quorum", |it| perform(it, lost_quorum)),
    ("a late mount", |it| perform(it, late_mount)),
    ("a locked bucket", |it| perform_with_frequent_bases(it, locked_bucket)),
    ("a full disk", |it| perform_with_frequent_bases(it, full_disk)),
    ("a write-once bucket", |it| perform_with_frequent_bases(it, write_once_bucket)),
    ("the operator's orders", |it| perform_with_frequent_bases(it, orders)),
    ("a long listing", |it| perform(it, long_listing)),
    ("a diverged leader", |it| perform(it, diverged_leader)),
];

type Drill = fn(&mut Ending<'_>, &Timeline) -> Checked;

/// Performs a drill. The timeline must continue without a gap, and without a base before one is due.
fn perform(ending: &mut Ending<'_>, drill: Drill) -> Checked {
    let before = ending.restart_with_ample_backlogs()?;
    if !ending.audit().is_checked(before.id()) {
        return Ok(());
    }
    // A base is also due if another leader's clock has dated the last one, so a drill may cause one base for each leader.
    let (gaps, terms) = (ending.oracle().gaps, ending.world.oracles.consensus.terms_led());
    ending.archive().requests.clear();
    drill(ending, &before)?;
    let after = ending.settle()?;
    let [old, new] = [&before, &after].map(|timeline| timeline.ranges().last().copied());
    let is_continued = old.zip(new).is_some_and(|(old, new)| new.first.index <= old.last.index);
    let has_no_gap = ending.oracle().gaps == gaps && (is_continued || has_frequent_bases(ending));
    require!(after.id() == before.id() && has_no_gap, "the archive continues {old:?} with {new:?}");
    let leaders = 1 + ending.world.oracles.consensus.terms_led() - terms;
    let bases_max = if has_distant_dates(ending, &before) { leaders } else { 0 };
    suspect_unless!(
        has_frequent_bases(ending) || puts(ending, "-last").len() <= bases_max,
        "a base is taken before it is due"
    );
    Ok(())
}

/// Performs a drill whose fault has no effect without bases.
fn perform_with_frequent_bases(ending: &mut Ending<'_>, drill: Drill) -> Checked {
    ending.archive().settings.config.base_interval = Duration::from_secs(3);
    perform(ending, drill)
}

fn has_frequent_bases(ending: &mut Ending<'_>) -> bool {
    ending.archive().settings.config.base_interval < Duration::from_secs(60)
}

/// Whether any member's clock is so far from the date of a base that the base is outdated for that member.
fn has_distant_dates(ending: &mut Ending<'_>, timeline: &Timeline) -> bool {
    let limit = ending.archive().settings.config.base_interval / 2;
    let times = Vec::from_iter(ending.voters().into_iter().map(|member| wall_time(ending, member)));
    timeline.bases().any(|base| times.iter().any(|time| time.since(base.time).max(base.time.since(*time)) > limit))
}

fn wall_time(ending: &Ending<'_>, member: usize) -> WallTime {
    WallTime(ending.world.env.machines[member].wall.read_nanos(ending.now).cast_unsigned() / MILLI)
}

/// Returns the sizes of the puts whose names contain `part`.
fn puts(ending: &mut Ending<'_>, part: &str) -> Vec<usize> {
    let size = |action: &Action| match action {
        Action::Put(name, object) if name.contains(part) => Some(object.len()),
        _ => None,
    };
    ending.archive().requests.iter().filter_map(size).collect()
}

/// Each change is restorable within about one interval, at the cost of few requests. Times select exact revisions.
///
/// Exemption: after the leader's clock has gone back, an export by time may select an earlier state.
fn steady_load(ending: &mut Ending<'_>, timeline: &Timeline) -> Checked {
    const SECONDS: u64 = 16;
    let (leader, config, mut states) = (ending.leader()?, ending.archive().settings.config, Vec::new());
    let (delay_max, began) = (config.segment_interval + Duration::from_secs(1), wall_time(ending, leader));
    let has_later_dates = dated_states(&ending.archive().bucket.objects, timeline.id()).any(|(_, time)| time > began);
    let mut row_bytes_max = 0;
    ending.process(leader)?.published().rows.scan(&[], &[0xff], &mut |key, value| {
        row_bytes_max = row_bytes_max.max(key.len() + value.len());
        ControlFlow::Continue(())
    });
    for _ in 0..SECONDS * SECOND / STEP {
        ending.run_with_load(STEP)?;
        let (now, report) = (wall_time(ending, leader), ending.report()?);
        let revision = ending.process(leader)?.published().view.revision();
        // A time names a whole millisecond.
        ending.run_idle(MILLI)?;
        if revision == ending.process(leader)?.published().view.revision() {
            states.push((now, revision));
        }
        let due = states.iter().rfind(|(time, _)| now.since(*time) > delay_max).map(|(_, revision)| *revision);
        let is_timely = report.restorable.map(|point| point.revision) >= due && report.age <= delay_max;
        suspect_unless!(is_timely && report.error.is_none(), "{due:?} is due, but the leader has {report:?}");
    }
    let (segments, bases) = (puts(ending, "/log/"), puts(ending, "-last").len());
    let by_size = 4 * segments.iter().sum::<usize>() / config.object_bytes;
    let by_time = usize::try_from(SECONDS / config.segment_interval.as_secs()).expect("few segments");
    // A merged segment repeats at least two others.
    suspect_unless!(
        segments.len() <= (by_time + by_size + bases + 3) * 3 / 2,
        "{} segments are uploaded",
        segments.len()
    );
    suspect_unless!(segments.iter().all(|bytes| *bytes < 5 * config.object_bytes), "a segment is too large");
    suspect_unless!(puts(ending, "heads/").len() <= 3, "the head is replaced too often");
    // A part ends with the row that reaches the limit.
    let part_bytes_max = config.object_bytes + 4_000.max(config.object_bytes / 2 + row_bytes_max);
    suspect_unless!(
        puts(ending, "/base/").iter().all(|bytes| *bytes < part_bytes_max),
        "a part of a base is too large"
    );

    let listed = ending.list(timeline.id())?;
    let range = *listed.ranges().last().ok_or("nothing is restorable")?;
    if has_frequent_bases(ending) {
        suspect_unless!((3..=6).contains(&bases), "{bases} bases are uploaded");
    }
    // After a clock has gone back, one time can name several states, and earlier bases are not old yet.
    if has_later_dates {
        return Ok(());
    }
    if has_frequent_bases(ending) && config.retention.is_some() {
        suspect_unless!(listed.bases().next() > timeline.bases().next(), "nothing expires");
    }
    for _ in 0..4 {
        let (time, revision) = one_of(&mut ending.rng, &states);
        let restored = ending.audit().restore(&listed, Target::Time(time))?.ok().map(|it| it.point.revision);
        let expected = (range.first.time..=range.last.time).contains(&time).then_some(revision);
        require!(restored == expected, "{time} in {range} restores revision {restored:?}, not {expected:?}");
    }
    Ok(())
}

/// An idle cluster only checks its timeline now and then, and replaces a lost head.
fn no_load(ending: &mut Ending<'_>, timeline: &Timeline) -> Checked {
    let (head, committed) = (format!("heads/{}", timeline.id()), ending.world.oracles.consensus.last_committed());
    // The last segments are merged and deleted first.
    ending.run_idle(40 * SECOND)?;
    ending.settle()?;
    ending.archive().requests.clear();
    ending.archive().bucket.objects.0.remove(&head);
    ending.run_idle(9 * SECOND)?;
    suspect_unless!(ending.archive().bucket.objects.0.contains_key(&head), "the lost head is not replaced");
    // A cluster that has leases writes by itself.
    let is_idle = committed == ending.world.oracles.consensus.last_committed();
    let uploads = puts(ending, "/").len();
    let reads = ending.archive().requests.iter().filter(|action| matches!(action, Action::Get(_))).count();
    // Each follower may miss the head until it is replaced.
    let lookups_max = 2 + 9_000 / ending.archive().settings.config.handover.as_millis();
    let reads_max = 4 + (ending.env().machines.len() as u128 - 1) * lookups_max;
    suspect_unless!(
        !is_idle || (uploads == 1 && reads as u128 <= reads_max),
        "an idle cluster sends {uploads} puts and {reads} gets"
    );
    Ok(())
}

/// The leader reports an outage and its length, and backs off.
fn outage(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    let (condition, expected) = one_of(&mut ending.rng, &[(Condition::Down, (3, 12)), (Condition::Hung, (1, 4))]);
    ending.archive().bucket.condition = condition;
    ending.put();
    ending.run_with_load(12 * SECOND)?;
    let report = ending.report()?;
    let has_age = (11_000..=12_000).contains(&report.age.as_millis());
    suspect_unless!(has_age && report.error.is_some() && !report.is_current, "the leader has {report:?}");
    let segments = puts(ending, "/log/").len();
    suspect_unless!((expected.0..=expected.1).contains(&segments), "{segments} segments are sent");
    Ok(())
}

/// A new leader uploads the entries that its predecessor has not, within two seconds.
fn failover(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    if ending.voters().len() < 3 {
        return Ok(());
    }
    ending.run_with_load(2 * SECOND)?;
    let (leader, revision) = (ending.leader()?, ending.oracle().history().revision());
    ending.archive().bucket.objects.0.insert(UNREADABLE_HEAD.into(), "".into());
    ending.kill(leader);
    ending.wait("an election", |ending| Ok(ending.report().is_ok()))?;
    ending.run_idle(2 * SECOND)?;
    ending.archive().bucket.objects.0.remove(UNREADABLE_HEAD);
    let report = ending.report()?;
    suspect_unless!(report.restorable.is_some_and(|it| it.revision >= revision), "the new leader has {report:?}");
    Ok(())
}

/// A new leader leaves no gap if the head is older than the oldest base.
fn stale_head(ending: &mut Ending<'_>, timeline: &Timeline) -> Checked {
    if ending.voters().len() < 3 {
        return Ok(());
    }
    let (head, old) = (format!("heads/{}", timeline.id()), ending.archive().bucket.objects.0.clone());
    ending.run_with_load(8 * SECOND)?;
    ending.settle()?;
    ending.kill(ending.leader()?);
    let objects = &mut ending.archive().bucket.objects.0;
    objects.retain(|name, _| !old.contains_key(name) || !name.starts_with(&timeline.id().to_string()));
    objects.extend(old.into_iter().filter(|(name, _)| *name == head));
    ending.wait("an election", |ending| Ok(ending.report().is_ok()))?;
    let ranges = ending.settle()?.ranges();
    require!(ranges.len() == 1, "the archive has {ranges:?}");
    Ok(())
}

/// A stopping leader uploads its last entries at once, even after it has transferred its leadership.
fn clean_stop(ending: &mut Ending<'_>, timeline: &Timeline) -> Checked {
    let leader = ending.leader()?;
    ending.run_with_load(SECOND)?;
    ending.put();
    ending.world.env.stop_gracefully(ending.now, leader, FOREVER);
    let mut applied = None;
    ending.wait("the stop", |ending| {
        let machine = &ending.world.env.machines[leader];
        let stopped = machine.archiver.as_ref().and_then(|thread| Some(&*thread.stopped.as_ref()?.state));
        applied = applied.max(machine.process.as_ref().map(Process::published).or(stopped).map(|it| it.applied));
        Ok(machine.process.is_none())
    })?;
    ending.run_idle(SECOND)?;
    suspect_unless!(ending.env().machines[leader].archiver.is_none(), "the archiver delays the stop");
    let listed = ending.list(timeline.id())?;
    let last = ending.audit().restore(&listed, Target::Latest)?.ok().map(|it| it.point.index);
    require!(last >= applied, "the archive ends at {last:?}, but the member had applied {applied:?}");
    Ok(())
}

/// A leader that has lost its followers still uploads its last entries.
fn lost_quorum(ending: &mut Ending<'_>, timeline: &Timeline) -> Checked {
    let leader = ending.leader()?;
    ending.run_with_load(SECOND)?;
    ending.env().members().into_iter().filter(|member| *member != leader).for_each(|member| ending.kill(member));
    let revision = ending.process(leader)?.published().view.revision();
    ending.run_idle(6 * SECOND)?;
    let ranges = ending.list(timeline.id())?.ranges();
    require!(ranges.last().is_some_and(|it| it.last.revision >= revision), "the archive has only {ranges:?}");
    Ok(())
}

/// The cluster starts before its archive is mounted. Another writer then continues the timeline.
fn late_mount(ending: &mut Ending<'_>, timeline: &Timeline) -> Checked {
    ending.kill_all();
    ending.archive().bucket.condition = Condition::Unmounted;
    ending.start_all();
    ending.run_with_load(8 * SECOND)?;
    // Each attempt lists the heads and writes one, and is followed by a pause. Each follower reads a head as often.
    let attempts_max = 2 + 8_400 / ending.archive().settings.config.handover.as_millis();
    let requests = ending.archive().requests.len();
    let requests_max = (1 + ending.env().machines.len() as u128) * attempts_max;
    suspect_unless!(requests as u128 <= requests_max, "{requests} requests are sent");
    require!(puts(ending, "heads/").len() == puts(ending, "/").len(), "data is sent before a head is stored");
    // A mount between a listing and the next put is not noticed.
    ending.wait("a pause", |ending| Ok(ending.archive().bucket.is_idle()))?;
    let end = timeline.ranges().last().ok_or("nothing is restorable")?.last;
    let after = ending.settle()?;
    suspect_unless!(
        has_frequent_bases(ending) || after.changes_writer_at(end),
        "the writer has not changed at {end:?}"
    );
    suspect_unless!(
        after.ranges().last().is_some_and(|it| !after.changes_writer_at(it.last)),
        "the writer changes at the end"
    );
    Ok(())
}

/// Refused deletions are reported and retried with a backoff. They do not keep the leader from taking bases.
fn locked_bucket(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    ending.archive().bucket.condition = Condition::Locked;
    ending.run_with_load(15 * SECOND)?;
    let deleted = |action: &Action| if let Action::Delete(name) = action { Some(name.clone()) } else { None };
    let names = Vec::from_iter(ending.archive().requests.iter().filter_map(deleted));
    ending.run_idle(STEP)?;
    suspect_unless!(names.len() <= 9, "the deletions are {names:?}");
    suspect_unless!(puts(ending, "-last").len() >= 2, "no bases are taken");
    let report = ending.report()?;
    suspect_unless!(names.is_empty() == report.error.is_none(), "the leader has {report:?}");
    ending.run_idle(4 * SECOND)?;
    let is_reported =
        ending.report()?.failing.iter().any(|(task, time)| *task == Task::Deletion && time.as_secs() >= 3);
    suspect_unless!(names.is_empty() || is_reported, "the leader has {:?}", ending.report()?);
    ending.archive().bucket.condition = Condition::Healthy;
    ending.wait("the end of the report", |ending| Ok(ending.report()?.failing.is_empty()))
}

/// Puts that seem to fail and cannot be repeated stop neither segments nor bases. The stale head is reported, and does not
/// cause a gap after a restart.
fn write_once_bucket(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    let before = ending.report()?;
    ending.archive().bucket.condition = Condition::WriteOnce;
    ending.put();
    ending.wait("a base", |ending| {
        let report = ending.report()?;
        let is_head_reported = report.failing.iter().any(|(task, _)| *task == Task::Head);
        Ok(report.base > before.base && report.is_current && is_head_reported)
    })?;
    ending.kill_all();
    Ok(())
}

/// The leader takes a base on request, even without changes. It refuses to expire objects without a retention.
fn orders(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    let (leader, before) = (ending.leader()?, ending.report()?);
    for job in [Job::Base, Job::Preview(WallTime(u64::MAX)), Job::Expire(WallTime(u64::MAX))] {
        let is_possible = job == Job::Base || ending.archive().settings.config.retention.is_some();
        let machine = &mut ending.world.env.machines[leader];
        let order = machine
            .archiver
            .as_mut()
            .ok_or_else(|| Failure::suspicion("the leader is down"))?
            .archiver
            .order(machine.clock.read(ending.now), job);
        suspect_unless!(order.is_ok() == is_possible, "the order is {order:?}");
        let Ok(order) = order else { continue };
        ending.wait("the order", |ending| {
            let machine = &ending.world.env.machines[leader];
            let outcome =
                machine.archiver.as_ref().and_then(|it| it.archiver.outcome(machine.clock.read(ending.now), order));
            Ok(outcome.transpose()?.is_some())
        })?;
        suspect_unless!(!puts(ending, "-last").is_empty() && ending.report()?.base >= before.base, "no base is taken");
    }
    Ok(())
}

/// A base that keeps too much old data on the disk is canceled, and is tried again after a pause.
fn full_disk(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    if ending.env().setup.small_disks.is_some() {
        return Ok(()); // Such a disk computes its own usage.
    }
    let disk = ending.world.env.machines[ending.leader()?].backends.clone();
    disk.set_usage(DiskUsage::default(), 1 << 30);
    ending.archive().bucket.condition = Condition::Slow(2 * STEP);
    ending.run_with_load(8 * SECOND)?;
    // A base with a single part has released its state before the upload begins.
    let is_long = |name: &str| name.contains("/base/") && !name.ends_with("-000000-last");
    let part = |action: &Action| if let Action::Put(name, _) = action { Some(name.clone()) } else { None };
    let sent = Vec::from_iter(ending.archive().requests.iter().filter_map(part).filter(|name| is_long(name)));
    let is_read_back =
        ending.archive().requests.iter().any(|action| matches!(action, Action::Get(name) if sent.contains(name)));
    suspect_unless!(!is_read_back && sent.len() <= 2, "a base continues");
    disk.set_usage(DiskUsage::default(), 0);
    Ok(())
}

/// A new leader finds its restorable state even if each listing takes longer than the first timeout.
fn long_listing(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    ending.kill_all();
    ending.archive().settings.config.page_names = 5_000;
    // The margin covers a member's clock that runs slow.
    ending.archive().bucket.condition = Condition::SlowToList(12 * SECOND);
    ending.start_all();
    ending.wait("the listing", |ending| Ok(ending.report().is_ok_and(|report| report.restorable.is_some())))
}

/// The archiver of a diverged member does nothing, which the oracle checks at each turn. It resumes after the repair.
fn diverged_leader(ending: &mut Ending<'_>, _: &Timeline) -> Checked {
    ending.archive().feigns_divergence = true;
    ending.run_with_load(6 * SECOND)?;
    ending.archive().feigns_divergence = false;
    Ok(())
}
