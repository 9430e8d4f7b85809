//! `cache`: a controller's cache matches the store.
//! - The cache holds exactly the objects that the store had under the prefix at the revision of the last event or
//!   bookmark.
//! - A paginated list is a snapshot at the revision of its first page, regardless of concurrent writes and compactions.
//! - After faults and writes have ended, each cache holds the final state of the store.
//!
//! `actors/control_plane.rs` checks that every cache catches up.

use std::collections::BTreeMap;

use quorate_core::request::{KeyRange, KeyValue};
use quorate_core::{Blob, Revision};
use quorate_jepsen::model::Kv;

use super::{Oracle, Verdict, Violation};
use crate::plan::workload::cache::{Cache, Step};

/// Compares the steps that `cache` has taken since the last check with the history under `prefix`, and forgets them.
/// Returns their number.
///
/// # Errors
/// The first difference.
pub(crate) fn check_steps(cache: &mut Cache, prefix: &KeyRange, kv: &Kv) -> Result<u64, Violation> {
    let steps = std::mem::take(&mut cache.steps);
    for step in &steps {
        match step {
            Step::Listed { revision, objects } => {
                compare_all(objects.iter(), prefix, kv, *revision).map_err(|what| wrong("a list", *revision, &what))?;
                cache.checked_through = *revision;
            }
            Step::Reached { revision, changed } => {
                let from = cache.checked_through.next();
                compare_changes(changed, prefix, kv, (from, *revision))
                    .map_err(|what| wrong("a cache", *revision, &what))?;
                cache.checked_through = cache.checked_through.max(*revision);
            }
        }
    }
    check_equals_store(cache, prefix, kv, cache.revision)?;
    Ok(steps.len() as u64)
}

/// Compares `cache` with the store under `prefix` at `revision`, or at the cache's own revision if that is newer.
///
/// # Errors
/// The first difference.
pub(crate) fn check_equals_store(cache: &Cache, prefix: &KeyRange, kv: &Kv, revision: Revision) -> Verdict {
    let at = revision.max(cache.revision);
    compare_all(cache.objects.values(), prefix, kv, at).map_err(|what| {
        let what = format!("{what}; its revision is {}", cache.revision);
        wrong("a cache", at, &what)
    })
}

fn wrong(whose: &str, revision: Revision, what: &str) -> Violation {
    Oracle::Cache.violation(format!("{whose} differs from the store at {revision}: {what}"))
}

/// Checks that `objects` are the store's objects at revision `at`. The error describes the first difference.
fn compare_all<'a>(
    objects: impl Iterator<Item = &'a KeyValue>,
    prefix: &KeyRange,
    kv: &Kv,
    at: Revision,
) -> Result<(), String> {
    if at > kv.revision() {
        return Err(format!("there is no such revision, the newest is {}", kv.revision()));
    }
    let mut expected = Vec::new();
    kv.visit(prefix, at, |kv| expected.push(kv));
    let objects: Vec<&KeyValue> = objects.collect();
    let differs = objects.iter().zip(&expected).position(|(has, was)| has != was);
    let number = differs.unwrap_or_else(|| objects.len().min(expected.len()));
    if number == objects.len() && number == expected.len() {
        return Ok(());
    }
    Err(format!("it has {}, but the store had {}", brief(objects.get(number)), brief(expected.get(number))))
}

/// Checks that `changed` has every change in these revisions, with the resulting objects. The error describes the first
/// difference.
fn compare_changes(
    changed: &[(Blob, Option<KeyValue>)],
    prefix: &KeyRange,
    kv: &Kv,
    (from, through): (Revision, Revision),
) -> Result<(), String> {
    if through > kv.revision() {
        return Err(format!("there is no such revision, the newest is {}", kv.revision()));
    }
    let changed: BTreeMap<&Blob, Option<&KeyValue>> = changed.iter().map(|(key, now)| (key, now.as_ref())).collect();
    for (key, now) in &changed {
        let was = kv.get(key, through);
        if was != *now {
            return Err(format!(
                "it has {} for {key:?}, but the store had {}",
                brief(now.as_ref()),
                brief(was.as_ref())
            ));
        }
    }
    if let Some(restored) = kv.restored_by(through).filter(|restored| *restored >= from) {
        return Err(format!("it has missed the restore at {restored}"));
    }
    for revision in kv.revisions(from..=through) {
        let missed = kv.changes(revision).iter().map(quorate_jepsen::model::Change::key);
        let missed = missed.into_iter().find(|key| prefix.contains(key) && !changed.contains_key(key));
        if let Some(key) = missed {
            return Err(format!("it has missed the change of {key:?} at {revision}"));
        }
    }
    Ok(())
}

fn brief(object: Option<&&KeyValue>) -> String {
    object.map_or("nothing".into(), |kv| {
        let KeyValue { key, create_revision, mod_revision, version, .. } = kv;
        format!("{key:?} created at {create_revision}, version {version}, of {mod_revision}")
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::request::{DeleteRangeRequest, PutRequest};

    use super::*;
    use crate::oracles::fixtures::event;

    fn prefix() -> KeyRange {
        KeyRange::Bounded { start: "o/".into(), end: "o0".into() }
    }

    /// Puts of o/a, o/b and another key at 2, 3 and 4; then o/a again at 5, and o/b deleted at 6.
    fn store() -> Kv {
        let mut kv = Kv::default();
        for (key, value) in [("o/a", "1"), ("o/b", "1"), ("x", "1"), ("o/a", "2")] {
            kv.put(&PutRequest::new(key, value));
        }
        kv.delete_range(&DeleteRangeRequest { range: KeyRange::Key("o/b".into()), prev_kv: false });
        kv
    }

    fn list(kv: &Kv, at: i64) -> Vec<KeyValue> {
        let mut objects = Vec::new();
        kv.visit(&prefix(), Revision(at), |kv| objects.push(kv.clone()));
        objects
    }

    /// A cache after a list at revision 3 and the events of these revisions.
    fn cache_of(revisions: &[i64]) -> Cache {
        let kv = store();
        let mut cache = Cache::listed(list(&kv, 3), Revision(3));
        revisions.iter().for_each(|at| cache.apply(vec![event(&kv, *at)]));
        cache
    }

    fn verdict(cache: &mut Cache) -> Result<u64, Violation> {
        check_steps(cache, &prefix(), &store())
    }

    #[test]
    fn a_cache_with_all_events_equals_the_store() {
        let mut cache = cache_of(&[5]);
        assert_eq!(verdict(&mut cache), Ok(2));
        cache.apply(vec![event(&store(), 6)]);
        assert_eq!(verdict(&mut cache), Ok(1));
        assert_eq!(check_equals_store(&cache, &prefix(), &store(), Revision(6)), Ok(()));
    }

    #[test]
    fn a_missed_event_is_a_violation() {
        assert!(verdict(&mut cache_of(&[6])).unwrap_err().text.ends_with("at 5"));
        let mut behind = cache_of(&[5]);
        behind.reach(Revision(6));
        assert!(verdict(&mut behind).unwrap_err().text.ends_with("at 6"));
    }

    #[test]
    fn a_bookmark_without_changes_is_accepted() {
        let mut cache = cache_of(&[]);
        cache.reach(Revision(4));
        assert_eq!(verdict(&mut cache), Ok(2));
    }

    #[test]
    fn a_page_of_another_revision_is_a_violation() {
        let kv = store();
        let (early, late) = (list(&kv, 3), list(&kv, 5));
        let torn = vec![late[0].clone(), early[1].clone()];
        assert!(verdict(&mut Cache::listed(torn, Revision(3))).is_err());
        assert!(verdict(&mut Cache::listed(early[..1].to_vec(), Revision(3))).is_err());
        assert_eq!(verdict(&mut Cache::listed(early, Revision(3))), Ok(1));
    }

    #[test]
    fn a_stale_value_is_a_violation() {
        let kv = store();
        let mut cache = cache_of(&[5]);
        let stale = list(&kv, 3)[0].clone();
        cache.objects.insert(stale.key.clone(), stale.clone());
        assert!(verdict(&mut cache).is_err());
        let mut cache = cache_of(&[]);
        cache.steps.push(Step::Reached { revision: Revision(5), changed: vec![(stale.key.clone(), Some(stale))] });
        assert!(verdict(&mut cache).is_err());
    }

    #[test]
    fn a_cache_that_stopped_early_differs_from_the_final_store() {
        let mut cache = cache_of(&[5]);
        assert_eq!(verdict(&mut cache), Ok(2));
        assert!(check_equals_store(&cache, &prefix(), &store(), Revision(6)).is_err());
    }

    #[test]
    fn a_revision_that_does_not_exist_is_a_violation() {
        let mut cache = cache_of(&[5, 6]);
        cache.reach(Revision(7));
        assert!(verdict(&mut cache).is_err());
    }
}
