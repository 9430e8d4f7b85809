//! Represents permissions as sets of key spans, and checks whether spans cover a range.

use alloc::vec::Vec;

use crate::Blob;
use crate::request::KeyRange;

/// The keys `>= .0` and `< .1`. If the end is `None`, the span has no upper bound.
pub(super) type Span = (Blob, Option<Blob>);

/// Sorted spans that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Spans(Vec<Span>);

/// Converts a permission's `key` and `range_end`, in etcd's wire form, to a span.
pub(super) fn span(key: &Blob, range_end: &Blob) -> Span {
    let end = match &range_end[..] {
        [] => Some(after(key)),
        [0] => None,
        _ => Some(range_end.clone()),
    };
    (key.clone(), end)
}

/// The first key after `key`.
fn after(key: &[u8]) -> Blob {
    let mut next = key.to_vec();
    next.push(0);
    Blob::from(next)
}

impl Spans {
    pub(super) fn merge(spans: impl Iterator<Item = Span>) -> Self {
        let mut sorted: Vec<Span> = spans.collect();
        sorted.sort();
        let mut merged: Vec<Span> = Vec::with_capacity(sorted.len());
        for (start, end) in sorted {
            match merged.last_mut() {
                Some((_, None)) => break, // An unbounded span contains all the remaining spans.
                Some((_, Some(last))) if start <= *last => {
                    if end.as_ref().is_none_or(|end| end > last) {
                        merged.last_mut().expect("just seen").1 = end;
                    }
                }
                _ => merged.push((start, end)),
            }
        }
        Self(merged)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Span> {
        self.0.iter()
    }

    /// Returns the span that contains `key`.
    pub(super) fn around(&self, key: &[u8]) -> Option<&Span> {
        let before = self.0.partition_point(|(start, _)| &start[..] <= key).checked_sub(1)?;
        let span = &self.0[before];
        span.1.as_ref().is_none_or(|end| &end[..] > key).then_some(span)
    }
}

/// Whether every key of `range` is in a span. For an empty range, the start key must be. `around` returns any span that
/// contains its argument.
pub(super) fn cover<'a>(around: impl Fn(&[u8]) -> Option<&'a Span>, range: &KeyRange) -> bool {
    let mut from: &[u8] = range.start();
    loop {
        let Some((_, covered)) = around(from) else { return false };
        let Some(covered) = covered else { return true };
        match range {
            KeyRange::Key(_) => return true,
            KeyRange::Bounded { end, .. } if covered >= end => return true,
            KeyRange::Bounded { .. } | KeyRange::From(_) => from = covered,
        }
    }
}

/// Whether every key of a sorted set is in a span that `around` returns. `first_key` returns the set's lowest key that is not
/// below its argument. It is called once per span that contains keys, however many keys there are.
pub(super) fn cover_keys<'a>(
    around: impl Fn(&[u8]) -> Option<&'a Span>,
    first_key: impl Fn(&[u8]) -> Option<Blob>,
) -> bool {
    let mut from: &[u8] = &[];
    while let Some(key) = first_key(from) {
        match around(&key) {
            None => return false,
            Some((_, None)) => return true,
            Some((_, Some(end))) => from = end,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::vec;

    use proptest::prelude::*;

    use super::*;

    fn of(spans: &[(&'static str, &'static str)]) -> Spans {
        Spans::merge(spans.iter().map(|(key, end)| span(&Blob::from(*key), &Blob::from(*end))))
    }

    fn any_of<'a>(sets: &'a [Spans]) -> impl Fn(&[u8]) -> Option<&'a Span> {
        move |key| sets.iter().find_map(|set| set.around(key))
    }

    fn bounded(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::Bounded { start: start.into(), end: end.into() }
    }

    #[test]
    fn adjacent_spans_of_different_roles_cover_a_range_together() {
        let spans = [of(&[("a", "b"), ("c", "d"), ("x", "\0")]), of(&[("b", "c"), ("d", "")])];
        let covered = |range: KeyRange| cover(any_of(&spans), &range);
        assert!(covered(bounded("a", "d")));
        assert!(covered(bounded("a", "d\0")), "the single key d touches");
        assert!(!covered(bounded("a", "d\0\0")));
        assert!(!covered(bounded("A", "b")));
        assert!(covered(KeyRange::Key("d".into())));
        assert!(!covered(KeyRange::Key("e".into())));
        assert!(covered(KeyRange::From("y".into())));
        assert!(!covered(KeyRange::From("a".into())));
        assert!(covered(bounded("z", "b")), "empty, and starts where reading is allowed");
        assert!(!covered(bounded("m", "b")), "empty, and starts where it is not");
    }

    #[test]
    fn a_set_of_keys_is_checked_with_one_lookup_per_span() {
        let spans = [of(&[("a", "c"), ("x", "\0")]), of(&[("b", "d"), ("m", "")])];
        let check = |keys: &[&'static str]| {
            let lookups = core::cell::Cell::new(0);
            let is_covered = cover_keys(any_of(&spans), |from| {
                lookups.set(lookups.get() + 1);
                keys.iter().find(|key| key.as_bytes() >= from).map(|key| Blob::from(*key))
            });
            (is_covered, lookups.get())
        };
        assert_eq!(check(&[]), (true, 1));
        assert_eq!(check(&["a", "a1", "a2", "b", "b1"]), (true, 2));
        assert_eq!(check(&["a", "c", "m", "x", "y", "z"]), (true, 4));
        assert_eq!(check(&["a", "d", "x"]), (false, 2), "the end of a span is exclusive");
        assert_eq!(check(&["m", "m\0", "x"]), (false, 2));
    }

    #[test]
    fn adjacent_single_keys_merge_into_a_range() {
        assert_eq!(of(&[("a", ""), ("a\0", "")]).0, vec![("a".into(), Some("a\0\0".into()))]);
    }

    #[test]
    fn no_permission_covers_no_key() {
        assert!(!cover(any_of(&[Spans::default()]), &KeyRange::Key("a".into())));
        assert!(!cover(any_of(&[]), &KeyRange::From("\0".into())));
    }

    proptest! {
        /// Compares `cover` with a model of sixteen keys, each of which is allowed or not.
        #[test]
        fn ranges_are_covered_if_each_of_their_keys_is(
            granted in proptest::collection::vec((0_u8..16, 0_u8..20, 0_usize..3), 0..8),
            (start, end) in (0_u8..16, 0_u8..20),
        ) {
            // Each key has two bytes, and the model treats them as adjacent. An end of 16 is just past the last key,
            // and a greater end is unbounded.
            let key = |n: u8| Blob::from(vec![b'k', n]);
            let range_end = |n: u8| if n > 16 { Blob::copy(&[0]) } else { key(n) };
            let mut sets = vec![Vec::new(); 3];
            let mut allowed = [false; 17];
            for (from, to, set) in granted {
                if to <= 16 && to <= from {
                    continue; // An empty range cannot be granted.
                }
                sets[set].push(span(&key(from), &range_end(to)));
                for n in from..17 {
                    allowed[usize::from(n)] |= to > 16 || n < to;
                }
            }
            let sets: Vec<Spans> = sets.into_iter().map(|spans| Spans::merge(spans.into_iter())).collect();
            let (range, expected) = if end > 16 {
                (KeyRange::From(key(start)), (start..17).all(|n| allowed[usize::from(n)]))
            } else if end <= start {
                (KeyRange::Bounded { start: key(start), end: key(end) }, allowed[usize::from(start)])
            } else {
                let range = KeyRange::Bounded { start: key(start), end: key(end) };
                (range, (start..end).all(|n| allowed[usize::from(n)]))
            };
            prop_assert_eq!(cover(any_of(&sets), &range), expected);
        }
    }
}
