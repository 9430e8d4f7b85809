//! Compares snapshots of generated histories.

use bytes::Bytes;
use quorate_core::command::Command;
use quorate_core::request::Lease;
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, LeaseId, Ttl};

use super::*;
use crate::snapshot::tests::{Member, restored};

const SEEDS: u64 = 100;

fn compact(member: &mut Member) {
    let revision = member.store.view().revision();
    if revision > member.store.view().compacted() {
        member.apply(Command::Compact { revision });
    }
}

/// Runs up to `most` random commands on a few keys.
fn work(member: &mut Member, rng: &mut Rng, most: u64) {
    for _ in 0..rng.below(most) {
        let key = format!("k{}", rng.below(6));
        match rng.below(10) {
            0 => compact(member),
            1 | 2 => member.delete(&key),
            3 | 4 => {
                let id = LeaseId(rng.next_u64().cast_signed());
                member.apply(Command::LeaseGrant(Lease { id, ttl: Ttl(60) }));
                member.put(&key, b"leased", Some(id.0));
            }
            5 => {
                let leases = member.store.view().all_leases().iter().map(|record| record.lease.id).collect();
                member.apply(Command::LeaseExpire(leases));
            }
            _ => member.put(&key, &rng.next_u64().to_be_bytes(), None),
        }
    }
}

fn file(member: &Member, voters: &[u64]) -> Bytes {
    member.file_of(&voters.iter().copied().map(Incarnation).collect::<Vec<_>>()).0.into()
}

fn compare(old: &Bytes, new: &Bytes) -> Option<Discontinuity> {
    let open = |file: &Bytes| EtcdFile::open(file.clone()).unwrap();
    open(new).discontinuity_since(&open(old)).unwrap()
}

#[test]
fn later_states_of_one_history_are_continuous() {
    for seed in 0..SEEDS {
        let (mut rng, mut member) = (Rng::new(seed), Member::new());
        let has_incarnations = rng.chance(1, 2);
        let mut previous = file(&member, &[]);
        if !has_incarnations {
            member.put("lasting", b"", None);
        }
        for step in 1..6 {
            work(&mut member, &mut rng, 20);
            // One of the two voters is replaced in each step.
            let next = if has_incarnations { file(&member, &[step, step + 1]) } else { file(&member, &[]) };
            assert_eq!(compare(&previous, &next), None, "seed {seed}, step {step}");
            previous = next;
        }
    }
}

#[test]
fn a_rebuilt_or_restored_cluster_is_discontinuous_at_every_revision() {
    let mut reasons = Vec::new();
    for seed in 0..SEEDS {
        let (mut rng, mut lost) = (Rng::new(seed), Member::new());
        lost.put("settings", b"first", None);
        work(&mut lost, &mut rng, 20);
        let mut successor = if rng.chance(1, 2) { Member::new() } else { restored(&file(&lost, &[])).unwrap().1 };
        lost.put("settings", b"second", None);
        work(&mut lost, &mut rng, 20);
        let last = file(&lost, &[1]);
        for step in 0..5 {
            assert_eq!(compare(&last, &file(&successor, &[2])), Some(Discontinuity::Incarnations));
            reasons.push(compare(&last, &file(&successor, &[])).unwrap_or_else(|| panic!("seed {seed}, step {step}")));
            work(&mut successor, &mut rng, 50);
        }
    }
    for reason in [Discontinuity::Position, Discontinuity::Data, Discontinuity::Unrelated] {
        assert!(reasons.contains(&reason), "no seed reached {reason:?}");
    }
}

#[test]
fn a_restore_is_detected_after_compaction_has_removed_all_differing_changes() {
    let mut lost = Member::new();
    (0..5).for_each(|_| lost.put("shared", b"", None));
    let mut successor = restored(&file(&lost, &[])).unwrap().1;
    lost.put("lost", b"", None);
    for _ in 0..20 {
        successor.put("shared", b"", None);
    }
    compact(&mut successor);
    assert_eq!(compare(&file(&lost, &[]), &file(&successor, &[])), Some(Discontinuity::Position));
}
