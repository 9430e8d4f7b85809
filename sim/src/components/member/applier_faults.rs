//! The failures that end only a snapshot transfer, and those that stop the applier.

use quorate_core::command::Command;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::replica::io::Input as Report;
use quorate_core::replica::{ChunkAck, PeerMessage};
use quorate_core::rng::Rng;
use quorate_core::rows::DiskUsage;
use quorate_core::{FeatureLevel, Generation, NodeId};
use quorate_member::applier::{Input, OpenError};

use super::applier::{Subject, put, read, snapshot};
use crate::components::Outcome;
use crate::devices::disk::DiskOperation;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    check_receiver(Subject::new(rng)?)?;
    check_sender(Subject::new(rng)?)?;
    check_newer_level(Subject::new(rng)?)
}

/// A full disk ends only the transfer. Any other error of the disk stops the member.
fn check_receiver(mut subject: Subject) -> Outcome {
    let chunk = |number| {
        let rows = vec![("a".into(), "1".into()), ("b".into(), "2".into())];
        Input::WriteSnapshot { snapshot: snapshot(number), sequence: 0, rows, last: true }
    };
    subject.disk.limit(1_000, 800);
    let reports = subject.turn([chunk(1)])?.driver;
    require!(matches!(reports[..], [Report::SnapshotOutOfSpace]), "a full disk causes {reports:?}");
    same!("the complete generations on a full disk", subject.disk.inventory().generations, [Generation(1)]);
    subject.disk.fail_next(DiskOperation::Write);
    require!(subject.turn([chunk(2)]).is_err(), "the applier continues after a failed write");
    Ok(())
}

/// A transfer starts over, exactly once, if its state keeps too much disk space in use.
fn check_sender(mut subject: Subject) -> Outcome {
    (0..20).try_for_each(|key| subject.apply(put(&[b'a' + key], 100)).map(drop))?;
    subject.disk.set_usage(DiskUsage::default(), 1 << 20);
    let reports = subject.turn([read(1)])?.driver;
    require!(matches!(reports[..], [Report::SnapshotRead { last: false, .. }]), "a cheap transfer causes {reports:?}");
    subject.disk.set_usage(DiskUsage::default(), 1 << 50);
    let reports = subject.turn([])?.driver;
    let [Report::Receive { from, message: PeerMessage::SnapshotAck { snapshot: id, sequence, installed: None } }] =
        &reports[..]
    else {
        return Err(format!("a costly transfer causes {reports:?}").into());
    };
    let start_over: u64 = ChunkAck::StartOver.into();
    same!("the end of a costly transfer", (*from, *id, *sequence), (NodeId(2), snapshot(1), start_over));
    require!(subject.turn([])?.driver.is_empty(), "a costly transfer ends twice");
    Ok(())
}

/// An older build stops at the entry that raises the feature level beyond its own, and does not publish that entry.
fn check_newer_level(mut subject: Subject) -> Outcome {
    subject.apply(put(b"k", 1))?;
    let level = FeatureLevel(FEATURE_LEVEL.0 + 1);
    let error = subject.apply(Command::RaiseFeatureLevel(level)).err().ok_or("an unknown level is applied")?;
    require!(
        matches!(error.downcast_ref::<OpenError>(), Some(OpenError::TooNew(_))),
        "an unknown level causes {error}"
    );
    same!("the published index after an unknown level", subject.applier.published().applied.0, 1);
    Ok(())
}
