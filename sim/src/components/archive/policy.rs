//! Members whose flags change one at a time, and a cluster that remembers its timeline.

use std::time::Duration;

use quorate_core::FeatureLevel;
use quorate_core::archive::{Command, LEVEL};
use quorate_core::rng::Rng;
use quorate_member::archive::{Config, Job, holds_data, wrap_ciphertext};

use super::cluster::{Cluster, MEMBERS, date};
use super::scenes::aged;
use super::{HOUR, MINUTE};
use crate::components::{Outcome, below};
use crate::devices::bucket::Condition;
use crate::devices::time::SECOND;
use crate::plan::draw::one_of;

fn finalized(days: u64, rng: &mut Rng) -> Cluster {
    let mut cluster = aged(days, rng.next_u64());
    cluster.raise_level(LEVEL);
    cluster.load(1, MINUTE);
    cluster
}

/// Restarts `member`, which may then become the leader.
fn restart(cluster: &mut Cluster, member: usize, rng: &mut Rng) {
    cluster.restart(member);
    if member == cluster.leader || rng.chance(1, 2) {
        cluster.elect(member);
    }
}

pub(crate) fn keys(rng: &mut Rng) -> Outcome {
    let (mut cluster, mut expected) = (finalized(0, rng), None);
    for _ in 0..8 {
        let (keys, first) =
            (Vec::from_iter(one_of(rng, &[None, Some("a"), Some("b")]).map(str::to_owned)), below(rng, MEMBERS));
        for member in (first..first + one_of(rng, &[1, 2, 3, 3])).map(|it| it % MEMBERS) {
            let ends = rng.chance(1, 2);
            cluster.flags[member].recipients.clone_from(&keys);
            restart(&mut cluster, member, rng);
            cluster.run_until(cluster.now + SECOND);
            if ends {
                cluster.propose(Command::EndEncryption);
            }
            if cluster.flags.iter().all(|flags| flags.recipients == keys) && (ends || !keys.is_empty()) {
                expected = Some(keys.clone()).filter(|keys| !keys.is_empty());
            }
            expected = expected.or(Some(cluster.flags[cluster.leader].recipients.clone()).filter(|it| !it.is_empty()));
            cluster.run_until(cluster.now + SECOND);
            let earlier = cluster.names("");
            cluster.load(2, 10 * SECOND);
            let added =
                Vec::from_iter(cluster.names("").into_iter().filter(|it| holds_data(it) && !earlier.contains(it)));
            let found = Vec::from_iter(added.iter().map(|name| cluster.keys.get(name)));
            let is_right = !found.is_empty() && found.iter().all(|keys| *keys == expected.as_ref());
            require!(is_right, "{:?} encrypt for {found:?}, and not for {expected:?}", cluster.flags);
        }
    }
    Ok(())
}

/// Starts a cluster at feature level 0, in which member 1 leads. An empty key stands for a missing flag.
fn starting(keys: [&str; MEMBERS], rng: &mut Rng) -> Cluster {
    let mut cluster = Cluster::starting(Config::new(Duration::from_secs(1)), Rng::new(rng.next_u64()));
    for (member, key) in keys.into_iter().enumerate() {
        cluster.flags[member].recipients.extend((!key.is_empty()).then(|| key.to_owned()));
        cluster.restart(member);
    }
    cluster.elect(1);
    cluster
}

/// Raises the feature level, and requires that the cluster's whole timeline is encrypted for `key`.
fn finalize_with(cluster: &mut Cluster, key: &str) -> Outcome {
    cluster.raise_level(LEVEL);
    cluster.load(2, MINUTE);
    let names = cluster.names(&format!("{}/", cluster.report().timeline.ok_or("nothing is archived")?));
    let is_right = names.iter().all(|name| cluster.keys.get(name).is_some_and(|keys| *keys == [key]));
    require!(is_right && cluster.report().is_current, "{names:?} have the keys {:?}", cluster.keys);
    Ok(())
}

pub(crate) fn finalization(rng: &mut Rng) -> Outcome {
    let mut cluster = starting(["retired", "key", one_of(rng, &["key", ""])], rng);
    cluster.raise_level(FeatureLevel(LEVEL.0 - 1));
    cluster.load(2, MINUTE);
    finalize_with(&mut cluster, "key")
}

/// Gives the stored objects the form of encrypted ones. The server does that for each upload.
fn encrypt_objects(cluster: &mut Cluster) {
    for (name, object) in cluster.bucket.objects.0.iter_mut().filter(|(name, _)| holds_data(name)) {
        *object = wrap_ciphertext(name, object);
    }
}

pub(crate) fn successor_without_keys(rng: &mut Rng) -> Outcome {
    let mut cluster = starting(["key", "key", ""], rng);
    cluster.load(2, MINUTE);
    encrypt_objects(&mut cluster);
    cluster.elect(2);
    cluster.load(2, MINUTE);
    let mut plaintext = cluster.names("");
    plaintext.retain(|name| holds_data(name) && !cluster.keys.contains_key(name));
    require!(plaintext.is_empty(), "an encrypted timeline continues with the plaintext {plaintext:?}");
    let error = cluster.report().error.as_ref();
    let is_explained = error.is_some_and(|it| it.contains("--archive-recipients"));
    suspect_unless!(is_explained, "a leader without keys reports {error:?}");
    // The former leaders declare their keys only once they know their successor.
    cluster.run_followers(1);
    finalize_with(&mut cluster, "key")
}

pub(crate) fn late_member(rng: &mut Rng) -> Outcome {
    let [mut plain, mut encrypted] = [""; 2].map(|missing| starting(["key", missing, "key"], rng));
    plain.bucket.objects = aged(0, rng.next_u64()).bucket.objects;
    encrypted.bucket.objects = plain.bucket.objects.clone();
    encrypt_objects(&mut encrypted);
    let mut forgetful = starting([""; MEMBERS], rng);
    forgetful.bucket.objects = encrypted.bucket.objects.clone();
    forget_keys(&mut forgetful, rng)?;
    if rng.chance(1, 2) {
        // A damaged part does not show whether its timeline is encrypted.
        let part = plain.names("-last").pop().ok_or("there is no base")?;
        plain.bucket.objects.0.insert(part, "damaged".into());
    }
    plain.load(2, MINUTE);
    require!(plain.report().encrypted_neighbor.is_none(), "a plain timeline counts as encrypted");
    suspect_unless!(
        plain.report().is_current,
        "an unencrypted archive waits for the last member: {:?}",
        plain.report()
    );
    encrypted.load(2, HOUR);
    let error = encrypted.report().error.as_ref();
    suspect_unless!(
        error.is_some_and(|it| it.contains("--archive-recipients")),
        "a leader without keys reports {error:?}"
    );
    finalize_with(&mut encrypted, "key")
}

/// No member of `cluster` has keys, and its bucket has an encrypted timeline. No leader may upload anything until that
/// timeline is deleted, even if it cannot read the timeline for a while.
fn forget_keys(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    let (former, objects) = (cluster.timeline().id(), cluster.names(""));
    cluster.raise_level(LEVEL);
    for leader in 0..MEMBERS {
        let faults = [Condition::Healthy, Condition::Flaky, Condition::Down, Condition::Unreadable("/base/")];
        cluster.bucket.condition = one_of(rng, &faults);
        cluster.elect(leader);
        cluster.load(2, MINUTE);
        cluster.bucket.condition = Condition::Healthy;
        // After several timeouts, the leader waits up to 80 s for a lost reply about a head.
        cluster.load(1, 2 * MINUTE);
        require!(cluster.names("") == objects, "plaintext is uploaded beside an encrypted timeline");
        let report = cluster.report();
        suspect_unless!(
            report.encrypted_neighbor == Some(former) && report.error.is_some(),
            "the leader has {report:?}"
        );
    }
    require!(cluster.order(Job::Base).is_some_and(|it| it.is_err()), "an order for a base is not refused");
    cluster.bucket.objects.0.clear();
    cluster.load(2, MINUTE);
    let report = cluster.report();
    let has_begun = report.is_current && report.gaps == 0 && report.encrypted_neighbor.is_none();
    suspect_unless!(has_begun, "after the deletion of the encrypted timeline, the leader has {report:?}");
    Ok(())
}

pub(crate) fn retention(rng: &mut Rng) -> Outcome {
    let (mut cluster, first) = (finalized(4, rng), below(rng, MEMBERS));
    let oldest = cluster.names("/base/").remove(0);
    for changed in 1..=MEMBERS {
        let member = (first + changed) % MEMBERS;
        cluster.flags[member].retention = Some(Duration::from_secs(360));
        restart(&mut cluster, member, rng);
        cluster.load(1, HOUR);
        cluster.order(Job::Expire(date(cluster.now, 0))).ok_or("the expiry does not end")??;
        let has_expired = cluster.names(&oldest).is_empty();
        require!(has_expired == (changed == MEMBERS), "wrong expiry after {changed} members have changed");
    }
    cluster.flags[first].retention = cluster.config.retention;
    cluster.restart(first);
    cluster.elect(first);
    let oldest = cluster.names("/base/").remove(0);
    cluster.load(4, 12 * HOUR);
    require!(!cluster.names(&oldest).is_empty(), "a leader deletes states within its own retention");

    cluster.flags[first].retention = None;
    restart(&mut cluster, first, rng);
    cluster.load(1, MINUTE);
    let refusal = cluster.refusal_of(Job::Expire(date(cluster.now, 0))).unwrap_or_default();
    require!(refusal.contains("--archive-retention is 0"), "an expiry without a retention gives {refusal:?}");
    Ok(())
}

pub(crate) fn forgotten_retention(rng: &mut Rng) -> Outcome {
    let mut cluster = finalized(4, rng);
    let oldest = cluster.names("/base/").remove(0);
    cluster.config.is_retention_chosen = false;
    for member in 0..MEMBERS {
        cluster.flags[member].retention = Some(Duration::from_secs(360));
        restart(&mut cluster, member, rng);
        cluster.load(1, HOUR);
    }
    cluster.order(Job::Expire(date(cluster.now, 0))).ok_or("the expiry does not end")??;
    require!(!cluster.names(&oldest).is_empty(), "the default of an omitted flag has shortened the retention");
    Ok(())
}

pub(crate) fn timeline(rng: &mut Rng) -> Outcome {
    let mut cluster = finalized(0, rng);
    let timeline = cluster.report().timeline;
    // The store forgets the witness in the head after eight starts.
    cluster.bucket.condition = Condition::Down;
    for _ in 0..10 {
        restart(&mut cluster, 0, rng);
        cluster.load(1, SECOND);
    }
    let lost = one_of(rng, &["nothing", "heads/", ""]);
    cluster.bucket.objects.0.retain(|name, _| !name.starts_with(lost));
    cluster.bucket.condition = Condition::Healthy;
    cluster.load(1, MINUTE);
    let report = cluster.report();
    suspect_unless!(
        report.timeline == timeline && report.is_current,
        "after the loss of {lost:?}, the leader has {report:?}"
    );

    let lost = one_of(rng, &["nothing", "/base/", ""]);
    cluster.bucket.objects.0.retain(|name, _| !name.contains(lost));
    cluster.elect(cluster.leader);
    cluster.load(1, MINUTE);
    let report = cluster.report();
    suspect_unless!(report.gaps == u64::from(lost != "nothing"), "a new leader that lacks {lost:?} has {report:?}");
    Ok(())
}

pub(crate) fn stopped_leader(rng: &mut Rng) -> Outcome {
    for has_timeline in [true, false] {
        let [mut stopped, mut others] = [rng.next_u64(); 2].map(|seed| finalized(0, &mut Rng::new(seed)));
        others.elect(1);
        others.load(30, 10 * SECOND);
        stopped.bucket.objects = others.bucket.objects.clone();
        if !has_timeline {
            stopped.elect(1);
        }
        stopped.stop_leader();
        // A writer sees its successor's objects at its next hourly check.
        stopped.run_until(stopped.now + if has_timeline { 3 * HOUR } else { MINUTE });
        same!("the heads after a leader has stopped", stopped.names("heads/"), others.names("heads/"));
    }
    Ok(())
}
