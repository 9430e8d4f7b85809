use super::*;

fn request(key: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: end.into(), serializable: true, ..Default::default() }
}

fn linearizable(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { serializable: false, ..request(key, "") }
}

fn reply(revision: i64) -> pb::RangeResponse {
    let header = pb::ResponseHeader { revision, ..Default::default() };
    pb::RangeResponse { header: Some(header), ..Default::default() }
}

fn at(seconds: u64) -> Instant {
    Instant(0) + Duration::from_secs(seconds)
}

fn put(key: &'static str) -> Change {
    Change::of_put(&pb::PutRequest { key: key.into(), ..Default::default() })
}

impl Cache {
    fn miss(&self, seconds: u64, request: pb::RangeRequest) -> Read {
        match self.lookup(at(seconds), None, request) {
            Lookup::Miss(read) => read,
            Lookup::Hit(reply) => panic!("a hit: {reply:?}"),
        }
    }

    /// A member answers `request` at `revision`.
    fn fill(&mut self, seconds: u64, request: pb::RangeRequest, revision: i64) {
        assert!(self.finish(self.miss(seconds, request), &reply(revision)).is_none());
    }

    /// The revision of the cached reply to `request`, if there is one.
    fn hit(&self, seconds: u64, request: pb::RangeRequest) -> Option<i64> {
        match self.lookup(at(seconds), None, request) {
            Lookup::Hit(reply) => Some(revision(&reply)),
            Lookup::Miss(_) => None,
        }
    }
}

#[test]
fn ranges_overlap_as_requests_mean_them() {
    let overlaps = |a: (&str, &str), b: (&str, &str)| {
        let (a, b) = ((a.0.as_bytes(), a.1.as_bytes()), (b.0.as_bytes(), b.1.as_bytes()));
        assert_eq!(overlap(a, b), overlap(b, a));
        overlap(a, b)
    };
    assert!(overlaps(("b", ""), ("b", "")) && !overlaps(("b", ""), ("c", "")));
    assert!(overlaps(("b", ""), ("a", "c")) && !overlaps(("b", ""), ("a", "b")));
    assert!(overlaps(("b", ""), ("a", "\0")) && !overlaps(("b", ""), ("c", "\0")));
    assert!(overlaps(("a", "c"), ("b", "d")) && !overlaps(("a", "b"), ("b", "c")));
}

#[test]
fn a_write_removes_what_it_may_have_changed() {
    let mut cache = Cache::default();
    cache.fill(0, request("a", "c"), 5);
    cache.fill(0, request("x", ""), 5);
    cache.changed(at(0), &put("b"), Some(6));
    assert_eq!((cache.hit(0, request("a", "c")), cache.hit(0, request("x", ""))), (None, Some(5)));
    // This member has not applied the write yet.
    cache.fill(0, request("a", "c"), 5);
    cache.fill(0, request("a", "c"), 6);
    assert_eq!(cache.hit(0, request("a", "c")), Some(6));
    cache.changed(at(0), &Change::of_method("/etcdserverpb.Lease/LeaseRevoke").unwrap(), Some(7));
    assert_eq!((cache.replies(), cache.bytes), (0, 0));
}

#[test]
fn a_transaction_removes_exactly_the_replies_that_overlap_one_of_its_ranges() {
    let ends = ["", "\0", "a", "b", "c", "d"];
    let ranges = Vec::from_iter(["a", "b", "bb", "c"].into_iter().flat_map(|key| ends.map(|end| (key, end))));
    let bytes = |(key, end): (&'static str, &'static str)| (key.as_bytes(), end.as_bytes());
    for changed in ranges.iter().flat_map(|first| ranges.iter().map(move |second| [*first, *second])) {
        let mut cache = Cache::default();
        ranges.iter().for_each(|(key, end)| cache.fill(0, request(key, end), 5));
        cache.changed(at(0), &Change::Ranges(changed.map(|(key, end)| (key.into(), end.into())).into()), Some(6));
        for &(key, end) in &ranges {
            let is_outdated = changed.iter().any(|range| overlap(bytes((key, end)), bytes(*range)));
            assert_eq!(cache.hit(0, request(key, end)).is_none(), is_outdated, "{key:?}..{end:?} after {changed:?}");
        }
        assert_eq!(cache.bytes, cache.entries.values().map(|entry| entry.bytes).sum::<usize>());
    }
}

#[test]
fn only_recent_replies_about_the_latest_revision_serve_serializable_reads_without_a_token() {
    let mut cache = Cache::default();
    cache.fill(0, linearizable("a"), 5);
    assert_eq!((cache.hit(9, request("a", "")), cache.hit(10, request("a", ""))), (Some(5), None));
    assert_eq!(cache.hit(0, linearizable("a")), None);
    assert!(matches!(cache.lookup(at(0), Some("".into()), request("a", "")), Lookup::Miss(_)));
    let Lookup::Miss(read) = cache.lookup(at(0), Some("t".into()), request("b", "")) else { panic!("a hit") };
    let header = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
    assert!(cache.finish(read, &pb::RangeResponse { header, ..Default::default() }).is_none());
    assert_eq!(cache.replies(), 1);
    let past = pb::RangeRequest { revision: 3, ..request("a", "") };
    cache.fill(0, past.clone(), 5);
    assert_eq!(cache.hit(0, past), None);
}

#[test]
fn a_read_that_may_precede_a_change_without_a_revision_is_not_cached() {
    for (change, revision) in [(Change::Permissions, Some(5)), (put("a"), None)] {
        let mut cache = Cache::default();
        let read = cache.miss(1, linearizable("a"));
        cache.changed(at(2), &change, revision);
        assert!(cache.finish(read, &reply(5)).is_none());
        cache.fill(3, request("a", ""), 5);
        cache.fill(4, request("a", ""), 5);
        assert_eq!(cache.hit(4, request("a", "")), Some(5));
    }
}

#[test]
fn ordered_reads_never_go_back() {
    let mut cache = Cache::new(true, usize::MAX);
    cache.fill(0, request("a", ""), 5);
    cache.fill(0, request("b", ""), 6);
    let again = cache.finish(cache.miss(0, request("a", "")), &reply(5));
    assert_eq!(again.unwrap().request(), &linearizable("a"));
}

#[test]
fn the_cache_starts_again_after_a_restore() {
    let mut cache = Cache::default();
    cache.changed(at(0), &put("a"), Some(100));
    cache.fill(0, request("b", ""), 100);
    cache.fill(1, linearizable("a"), 5);
    assert_eq!((cache.hit(1, request("a", "")), cache.hit(1, request("b", "")), cache.newest()), (Some(5), None, 5));
}

#[test]
fn there_is_a_limit() {
    let mut cache = Cache::default();
    for n in 0..3 * ENTRIES_MAX {
        cache.fill(n as u64, pb::RangeRequest { key: n.to_string().into(), ..Default::default() }, 5);
    }
    assert!((ENTRIES_MAX / 4..=ENTRIES_MAX).contains(&cache.replies()));
}

#[test]
fn a_late_reply_does_not_replace_a_newer_one_and_a_huge_reply_is_not_cached() {
    let mut cache = Cache::new(false, usize::MAX);
    let late = cache.miss(0, request("a", ""));
    cache.fill(0, request("a", ""), 9);
    assert!(cache.finish(late, &reply(8)).is_none());
    assert_eq!(cache.hit(0, request("a", "")), Some(9));

    let kv = quorate_api::mvccpb::KeyValue { value: vec![0; BYTES_MAX / 16].into(), ..Default::default() };
    let huge = pb::RangeResponse { kvs: vec![kv], ..reply(9) };
    assert!(cache.finish(cache.miss(0, request("b", "")), &huge).is_none());
    assert_eq!(cache.hit(0, request("b", "")), None);
}

#[test]
fn a_compacted_watcher_ends_the_replies_that_no_watch_could_continue() {
    let mut cache = Cache::default();
    cache.fill(0, request("old", ""), 9);
    cache.fill(0, request("new", ""), 10);
    cache.compacted(10);
    cache.fill(0, request("late", ""), 9);
    assert_eq!(["old", "new", "late"].map(|key| cache.hit(0, request(key, ""))), [None, Some(10), None]);
}
