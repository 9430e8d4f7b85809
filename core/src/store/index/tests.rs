use alloc::format;

use proptest::prelude::*;

use super::*;
use crate::tree::Items as _;

/// Numbers of every width, up to `max`.
fn any_up_to(max: i64) -> impl Strategy<Value = i64> {
    prop_oneof![Just(max), (0..=max, 0..63).prop_map(|(number, shift)| number >> shift)]
}

fn any_entry() -> impl Strategy<Value = Newest> {
    let put = (any_up_to(i64::MAX), any_up_to(i64::MAX), any::<i64>(), 0_usize..1 << 30);
    let replaced = proptest::option::of((any::<u32>(), 1..=u32::MAX, any_up_to(i64::MAX - 1)));
    (any_up_to(i64::MAX), any::<u32>(), proptest::option::of(put), replaced).prop_map(|(main, sub, put, replaced)| {
        let mut entry = match put {
            Some((create, version, lease, bytes)) => {
                let meta = Meta { create: Revision(create.min(main)), version, lease: Some(LeaseId(lease)) };
                Newest::new(Rev::put(Revision(main), sub, bytes), meta)
            }
            None => Newest::new(Rev::tombstone(Revision(main), sub), Meta::TOMBSTONE),
        };
        if let Some((position, len, due)) = replaced {
            if put.is_none() && len % 2 == 0 {
                let put = Rev::put(Revision(due.min(main).max(1)), position, len as usize >> 2);
                let lease = (sub % 2 == 0).then_some(LeaseId(!due));
                let meta = Meta { create: Revision(put.main().0 >> (len % 7)), version: due, lease };
                entry.detail = Detail::Delete(Some((put.replaced(lease.is_some()), meta)));
            }
            (entry.older, entry.due) = (Older::from_numbers([position.into(), len.into()]), Revision(due.min(main)));
            (entry.older_bytes, entry.starts_deleted) = (due.cast_unsigned() >> 2, position % 2 == 0);
        }
        entry
    })
}

#[test]
fn a_large_delete_hardly_grows_the_index() {
    let keys = Vec::from_iter((0..20_000).map(|number| format!("/jobs/{number:09}").into_bytes()));
    let mut full = Index::default();
    for (key, main) in keys.iter().zip(2..) {
        full.put(key, Rev::put(Revision(main), 0, 1), None);
    }
    let main = Revision(1_000_000);
    // A lease can own every key, or one in each leaf.
    for step in [1, 2, 32] {
        let mut applied = full.clone();
        applied.delete_many(keys.iter().step_by(step).map(|key| Key::whole(key)), main, 0, |_, _| {});
        let mut loaded = full.clone();
        for (key, sub) in keys.iter().step_by(step).zip(0..) {
            let tombstone = Rev::tombstone(main, sub);
            loaded.restore(key, Newest::new(tombstone, Meta::TOMBSTONE), main);
            assert!(applied.get(key).unwrap().iter().eq([full.live(key).unwrap().0, tombstone]));
        }
        for index in [applied, loaded] {
            index.check_deep(Revision(-1));
            let bytes = index.memory_bytes();
            assert!(bytes < full.memory_bytes() + keys.len() as u64, "{bytes} bytes with step {step}");
        }
    }
}

proptest! {
    #[test]
    fn packing_loses_nothing(entries in proptest::collection::vec(any_entry(), 0..5)) {
        prop_assert_eq!(format!("{:?}", Entries::of(&entries).unpack()), format!("{entries:?}"));
    }
}
