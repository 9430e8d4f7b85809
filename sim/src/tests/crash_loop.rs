//! A member repeatedly loses power during or soon after startup. In an ordinary run, this happens only a few times.

use crate::devices::disk::SimDisk;
use quorate_core::entry::{Configuration, Entry, HardState, Identity, Payload, Record, RecoveryState};
use quorate_core::rng::Rng;
use quorate_core::{ClusterId, Incarnation, LogIndex, NodeId, Term};
use quorate_member::disk::Disk as _;
use quorate_member::wal::{Options, Wal};

const OPTIONS: Options = Options { segment_bytes: 64 << 10 };

/// Regression: a power cut gave a segment its unused space back for good, and every later start read all of it.
#[test]
fn the_log_keeps_its_entries_and_gathers_no_unused_space() {
    let (mut disk, mut rng) = (SimDisk::new(), Rng::new(1));
    let identity = Identity {
        cluster: ClusterId(1),
        member: NodeId(1),
        incarnation: Incarnation(1),
        recovery_state: RecoveryState::Normal,
    };
    Wal::create(disk.clone(), OPTIONS, &identity, &HardState::default(), &Configuration::default()).unwrap();
    let mut synced = LogIndex(0);
    for start in 0..200 {
        disk.set_crash_point(start % 16);
        match Wal::open(disk.clone(), OPTIONS) {
            Ok((mut wal, _)) => {
                assert!(wal.last_index() >= synced, "start {start} has lost entries");
                let entry = Entry { term: Term(1), index: wal.last_index().next(), payload: Payload::Empty };
                if wal.append(&[Record::Entry(entry)]).and_then(|()| wal.sync()).is_ok() {
                    synced = wal.last_index();
                }
            }
            Err(error) => assert!(disk.take_crash(), "start {start}: {error}"),
        }
        disk.power_cut(&mut rng);

        let mut large = disk.list().unwrap();
        large.retain(|name| disk.read(name).unwrap().len() > 4096);
        assert!(large.len() <= 2, "more than the newest segment and the reserve after start {start}: {large:?}");
    }
    assert!(synced > LogIndex(20), "too few starts came to an end");
}
