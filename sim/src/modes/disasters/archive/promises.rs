//! Scenarios with a single fault, in which the archiver's delays, reports and costs have tight bounds. Each one starts
//! with a current archive and a backlog that does not overflow.

use std::time::Duration;

use quorate_core::rows::DiskUsage;
use quorate_member::archive::{Action, Target, Timeline};

use super::bucket::{Condition, UNREADABLE_HEAD};
use super::oracle::covers;
use super::site::{STEP, Site};
use crate::devices::time::SECOND;
use crate::modes::disasters::{Outcome, below};
use crate::plan::workload::caller::one_of;

type Scenario = fn(&mut Site<'_>, &Timeline) -> Outcome;

const SCENARIOS: [(&str, Scenario); 11] = [
    ("steady load", steady_load),
    ("no load", no_load),
    ("an outage", outage),
    ("a failover", failover),
    ("a clean stop", clean_stop),
    ("a lost quorum", lost_quorum),
    ("a late mount", late_mount),
    ("a locked bucket", locked_bucket),
    ("a full disk", full_disk),
    ("a long listing", long_listing),
    ("a diverged leader", diverged_leader),
];

/// Runs one scenario. The timeline must continue without a gap, and without a base before one is due.
pub(super) fn check_one(site: &mut Site<'_>) -> Outcome {
    let (name, scenario) = one_of(site.rng, &SCENARIOS);
    site.cluster.steps.push(name.into());
    if matches!(name, "a locked bucket" | "a full disk") {
        site.cluster.steps.push("bases are due every 3 s, because this fault has no effect without them".into());
        site.config.base_interval = Duration::from_secs(3);
    }
    let before = site.settle()?;
    site.requests.clear();
    scenario(site, &before)?;
    let after = site.settle()?;
    require!(after.id() == before.id() && after.ranges().len() == 1, "the archive has {:?}", after.ranges());
    require!(has_frequent_bases(site) || puts(site, "/base/").count() == 0, "a base is taken before it is due");
    Ok(())
}

fn has_frequent_bases(site: &Site<'_>) -> bool {
    site.config.base_interval < Duration::from_secs(60)
}

/// Returns the sizes of the puts whose names contain `part`.
fn puts(site: &Site<'_>, part: &str) -> impl Iterator<Item = usize> {
    site.requests.iter().filter_map(move |action| match action {
        Action::Put(name, object) if name.contains(part) => Some(object.len()),
        _ => None,
    })
}

/// Each change is restorable within about one interval, at the cost of few requests. Times select exact revisions.
fn steady_load(site: &mut Site<'_>, timeline: &Timeline) -> Outcome {
    const SECONDS: u64 = 20;
    let (leader, config, mut states) = (site.cluster.leader()?, site.config, Vec::new());
    let delay_max = config.segment_interval + Duration::from_secs(1);
    for _ in 0..SECONDS * SECOND / STEP {
        site.run_with_load(STEP)?;
        let (now, report) = (site.time(), site.report().ok_or("the leader does not archive")?);
        states.push((now, site.cluster.process(leader).published().view.revision()));
        let due = states.iter().rfind(|(time, _)| now.since(*time) > delay_max).map(|(_, revision)| *revision);
        let is_timely = report.restorable.map(|point| point.revision) >= due && report.age <= delay_max;
        require!(
            is_timely && report.error.is_none() && report.gaps == 0,
            "{due:?} is due, but the leader has {report:?}"
        );
    }
    let (segments, bases) = (puts(site, "/log/").count(), puts(site, "-last").count());
    let by_size = 4 * puts(site, "/log/").sum::<usize>() / config.object_bytes;
    let by_time = usize::try_from(SECONDS / config.segment_interval.as_secs())?;
    require!(segments <= by_time + by_size + bases + 1, "{segments} segments are uploaded");
    require!(puts(site, "/").all(|bytes| bytes < config.object_bytes + 1_500), "an object is too large");

    let listed = site.list(timeline.id()).ok_or("the timeline is not listed")?;
    let range = *listed.ranges().first().ok_or("nothing is restorable")?;
    if has_frequent_bases(site) {
        require!((2..=7).contains(&bases), "{bases} bases are uploaded");
        require!(config.retention.is_none() || listed.bases().next() > timeline.bases().next(), "nothing expires");
    }
    for _ in 0..4 {
        let (time, revision) = states[below(site.rng, states.len())];
        let restored = site.audit().restore(&listed, Target::Time(time))?.ok().map(|it| it.point.revision);
        let expected = (range.first.time..=range.last.time).contains(&time).then_some(revision);
        require!(restored == expected, "{time} in {range} restores revision {restored:?}, not {revision}");
    }
    Ok(())
}

/// An idle cluster only checks its timeline now and then, and replaces a lost head.
fn no_load(site: &mut Site<'_>, timeline: &Timeline) -> Outcome {
    site.run_idle(6 * SECOND)?;
    site.settle()?;
    site.requests.clear();
    let head = format!("heads/{}", timeline.id());
    site.bucket.objects.0.remove(&head);
    site.run_idle(9 * SECOND)?;
    require!(
        site.requests.len() <= 4 && site.bucket.objects.0.contains_key(&head),
        "the requests are {:?}",
        site.requests
    );
    Ok(())
}

/// The leader reports an outage and its length, and backs off.
fn outage(site: &mut Site<'_>, _: &Timeline) -> Outcome {
    site.bucket.condition = one_of(site.rng, &[Condition::Down, Condition::Hung]);
    site.put(site.cluster.leader()?, None);
    site.run_with_load(12 * SECOND)?;
    let report = site.report().ok_or("the leader does not archive")?;
    require!(report.age.as_secs() == 11 && report.error.is_some() && !report.is_current, "the leader has {report:?}");
    let expected = if site.bucket.condition == Condition::Down { 5..=7 } else { 2..=3 };
    require!(expected.contains(&puts(site, "/log/").count()), "{} segments are sent", puts(site, "/log/").count());
    site.bucket.condition = Condition::Healthy;
    site.run_idle(6 * SECOND)
}

/// A new leader uploads the entries that its predecessor has not, within two seconds.
fn failover(site: &mut Site<'_>, _: &Timeline) -> Outcome {
    if site.cluster.nodes.len() == 1 {
        return Ok(());
    }
    site.run_with_load(2 * SECOND)?;
    let revision = site.history().revision();
    site.bucket.objects.0.insert(UNREADABLE_HEAD.into(), "".into());
    site.kill(site.cluster.leader()?)?;
    site.cluster.run_until(60 * SECOND, |cluster| cluster.leader().is_ok())?;
    site.run_idle(2 * SECOND)?;
    site.bucket.objects.0.remove(UNREADABLE_HEAD);
    let report = site.report().ok_or("the new leader does not archive")?;
    require!(report.restorable.is_some_and(|it| it.revision >= revision), "the new leader has {report:?}");
    Ok(())
}

/// A stopping leader uploads its last entries at once, even after it has transferred its leadership.
fn clean_stop(site: &mut Site<'_>, timeline: &Timeline) -> Outcome {
    let leader = site.cluster.leader()?;
    site.run_with_load(SECOND)?;
    site.put(leader, None);
    site.archiver(leader).stop();
    let successor = site.cluster.nodes[(leader + 1) % site.cluster.nodes.len()].id;
    site.cluster.process(leader).transfer(successor);
    for _ in 0..SECOND / STEP {
        site.step()?;
        if site.archiver(leader).has_finished() {
            let listed = site.list(timeline.id()).ok_or("the timeline is not listed")?;
            let last = site.audit().restore(&listed, Target::Latest)?.ok().map(|it| it.point.index);
            require!(last == Some(site.cluster.process(leader).published().applied), "the archive ends at {last:?}");
            return site.kill(leader);
        }
    }
    Err("the archiver delays the stop".into())
}

/// A leader that has lost its followers still uploads its last entries.
fn lost_quorum(site: &mut Site<'_>, timeline: &Timeline) -> Outcome {
    let leader = site.cluster.leader()?;
    site.run_with_load(SECOND)?;
    site.run_idle(2 * STEP)?;
    (0..site.cluster.nodes.len()).filter(|member| *member != leader).try_for_each(|member| site.kill(member))?;
    site.run_idle(6 * SECOND)?;
    let ranges = site.list(timeline.id()).ok_or("the timeline is not listed")?.ranges();
    require!(covers(&ranges, site.history().revision()), "the archive has only {ranges:?}");
    Ok(())
}

/// The cluster starts before its archive is mounted. Another writer then continues the timeline.
fn late_mount(site: &mut Site<'_>, timeline: &Timeline) -> Outcome {
    site.kill_all()?;
    site.bucket.condition = Condition::Unmounted;
    site.start_all()?;
    site.run_with_load(8 * SECOND)?;
    require!(
        site.requests.len() <= 8 && puts(site, "heads/").count() == puts(site, "/").count(),
        "{:?}",
        site.requests
    );
    // A mount between a listing and the next put is not noticed.
    while !site.bucket.is_idle() {
        site.step()?;
    }
    let (after, end) = (site.settle()?, timeline.ranges()[0].last);
    require!(has_frequent_bases(site) || after.changes_writer_at(end), "the writer has not changed at {end:?}");
    require!(!after.changes_writer_at(after.ranges()[0].last), "the writer changes at the end");
    Ok(())
}

/// Refused deletions are reported and retried with a backoff. They do not keep the leader from taking bases.
fn locked_bucket(site: &mut Site<'_>, _: &Timeline) -> Outcome {
    site.bucket.condition = Condition::Locked;
    site.run_with_load(20 * SECOND)?;
    let deleted = |action: &Action| if let Action::Delete(name) = action { Some(name.clone()) } else { None };
    let names = Vec::from_iter(site.requests.iter().filter_map(deleted));
    site.step()?;
    let is_retried = names.chunks(3).all(|tries| tries.iter().all(|name| *name == tries[0]));
    require!(names.len() <= 9 && is_retried, "the deletions are {names:?}");
    require!(puts(site, "-last").count() >= 2, "no bases are taken");
    require!(
        site.report().is_some_and(|it| it.error.is_none() == names.is_empty()),
        "the leader has {:?}",
        site.report()
    );
    site.run_idle(45 * SECOND)?;
    site.requests.clear();
    site.run_idle(5 * SECOND)?;
    require!(site.requests.iter().find_map(deleted).is_none(), "deletions continue without a new base");
    Ok(())
}

/// A base that keeps too much old data on the disk is canceled, and is tried again after a pause.
fn full_disk(site: &mut Site<'_>, _: &Timeline) -> Outcome {
    let disk = site.cluster.nodes[site.cluster.leader()?].disks.state.clone();
    disk.set_usage(DiskUsage::default(), 1 << 30);
    site.bucket.condition = Condition::Slow(2 * STEP);
    site.run_with_load(9 * SECOND)?;
    let is_read_back = site.requests.iter().any(|action| matches!(action, Action::Get(_)));
    require!(!is_read_back && puts(site, "/base/").count() <= 2, "a base continues");
    disk.set_usage(DiskUsage::default(), 0);
    Ok(())
}

/// A new leader finds its restorable state even if each listing takes longer than the first timeout.
fn long_listing(site: &mut Site<'_>, _: &Timeline) -> Outcome {
    site.kill_all()?;
    site.bucket.condition = Condition::SlowToList(61 * SECOND);
    site.start_all()?;
    site.run_idle(130 * SECOND)?;
    require!(site.report().is_some_and(|it| it.restorable.is_some()), "the leader has {:?}", site.report());
    Ok(())
}

/// A diverged member does not use the storage, because it could replace correct bases by wrong ones.
fn diverged_leader(site: &mut Site<'_>, _: &Timeline) -> Outcome {
    site.is_diverged = true;
    site.run_with_load(6 * SECOND)?;
    require!(site.requests.is_empty() && site.report().is_none(), "the requests are {:?}", site.requests);
    site.is_diverged = false;
    Ok(())
}
