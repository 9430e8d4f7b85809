//! The readers of a whole store: loads, HashKV and exports. They must divide their work, and read no row without need.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quorate_core::command::Command;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::error::Error;
use quorate_core::parallel::{Parallel, Sequential};
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::store::{ChangeWindow, Store, ValueParts, View};
use quorate_core::{Blob, Revision};

use super::backup::WINDOW_BYTES;
use super::observed::{Observed, Reads, VALUE};
use super::storage::nested_key;
use crate::components::standalone::{ID, Standalone, put};
use crate::components::{Checked, require, same, succeeds};
use crate::plan::workload::caller::one_of;

/// A key with its value.
type Put = (Blob, Blob);

/// A part of the values ends after this many rows. Each KiB of a value counts as another row.
const PART_ROWS: usize = 8_192;
/// Looking up a small value costs as much as scanning this many rows.
const LOOKUP_ROWS: usize = 17;
/// A load sorts about this many keys in one job.
const JOB_KEYS: usize = 4_096;

/// The memory of all large values.
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; PART_ROWS << 10].into());

/// Records the most jobs that could have run at once.
#[derive(Default)]
struct Jobs(AtomicUsize);

impl Parallel for Jobs {
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        self.0.fetch_max(inputs.len(), Relaxed);
        Sequential.map(inputs, job)
    }
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    let draw = |at| (nested_key(rng, "/pods/default/").into_bytes().into(), format!("{at:60}").into_bytes().into());
    let puts: Vec<Put> = (0..8 * LOOKUP_ROWS).map(draw).collect();
    puts.iter().try_for_each(|(key, value)| member.prepare(Command::Put(put(key, value))))?;
    let (view, rows) = (member.store.view(), Observed::new(&member.rows));
    let values = |mut it: Observed| it.rows.split_off(&[VALUE][..]);
    same("the rows of the values", values(Observed::new(&member.rows)), values(Observed::of_puts(&puts, 1, -1)))?;
    check_exports(&view, &rows, &puts)?;
    check_parts(&puts, succeeds("HashKV", view.hash_kv(&rows, None))?.hash, rng)?;
    check_small_loads(rng)?;
    let beyond = one_of(rng, &[0, 1]);
    match rng.below(16) {
        0 => check_large_load(2 * JOB_KEYS - beyond, 2 - beyond),
        // The sample of ascending keys is not representative, so the last of 8 buckets is divided into 9.
        1 => check_large_load(33_000, 16),
        2 => check_steps(),
        3 => {
            let puts =
                [4 << 20, 4 << 20, (4 << 20) - 1 + beyond, 1].map(|bytes| ("k".into(), ZEROS.slice(..bytes).into()));
            let rows = Observed::of_puts(&puts, 1, -1);
            read_window(&load(&rows)?.0, &rows, &puts)?;
            same("the lookups for values beyond 12 MiB of one part", rows.take().gets, beyond)
        }
        4 => {
            let puts = vec![(vec![1; 32 << 10].into(), Blob::EMPTY); 129 + beyond];
            same(
                "the scans for 4 MiB of updated keys",
                load(&Observed::of_puts(&puts, 1, -1))?.1.record_scans,
                2 + beyond,
            )
        }
        _ => Ok(()),
    }
}

/// Returns the loaded state, the reads, and the most jobs at once.
fn load(rows: &Observed) -> Checked<(View, Reads, usize)> {
    let jobs = Jobs::default();
    let store = succeeds("a load", Store::load_as(ID, FEATURE_LEVEL, rows, &jobs))?;
    Ok((store.view(), rows.take(), jobs.0.into_inner()))
}

fn numbered(number: usize) -> Put {
    (format!("k{number:05}").into_bytes().into(), "v".into())
}

/// Returns a value that fills a part that has `rows` small rows.
fn filler(rows: usize) -> Blob {
    ZEROS.slice(..(PART_ROWS - rows - 1) << 10).into()
}

/// Reads the first changes, which must be `puts`, through one window. Returns the lengths of its pages.
fn read_window(view: &View, rows: &Observed, mut puts: &[Put]) -> Checked<Vec<usize>> {
    let bytes = puts.iter().map(|(key, value)| WINDOW_BYTES + key.len() + value.len()).sum();
    let mut window = ChangeWindow::new(view, rows, &Arc::new(ValueParts::new(view)), (Revision(0), 0), bytes);
    let mut lengths = Vec::new();
    while !puts.is_empty() {
        let page = Vec::from_iter(window.next_page(rows, &Sequential).0.into_iter().map(|it| (it.kv.key, it.kv.value)));
        require(puts.split_off(..page.len().max(1)) == Some(&page[..]), "a window's page differs from the history")?;
        lengths.push(page.len());
    }
    Ok(lengths)
}

fn check_exports(view: &View, rows: &Observed, puts: &[Put]) -> Checked {
    let page = view.changes_in_parallel(rows, (Revision(0), 0), &Sequential).0;
    same("a page", &Vec::from_iter(page.into_iter().map(|it| (it.kv.key, it.kv.value)))[..], puts)?;
    same("the reads of a page", rows.take(), Reads { gets: 0, record_scans: 1, value_scans: 8, rows: 2 * puts.len() })?;
    for (count, lookups) in [(8, 8), (9, 0)] {
        read_window(view, rows, &puts[..count])?;
        same(format_args!("the lookups of a window with {count} puts"), rows.take().gets, lookups)?;
    }
    let is_wanted = |key: &Blob| *key <= puts[0].0;
    let read = view.history_of(rows, (Revision(1), view.revision()), u64::MAX, false, &is_wanted);
    let revisions = succeeds("reading past events", read)?.0;
    let found =
        revisions.into_iter().map(|it| Vec::from_iter(it.events.into_iter().map(|it| (it.kv.key, it.kv.value))));
    let wanted = Vec::from_iter(puts.iter().filter(|(key, _)| is_wanted(key)).map(|put| vec![put.clone()]));
    same("the lookups and the events of some keys", (rows.take().gets, found.collect()), (wanted.len(), wanted))
}

/// Appends large values, which divide the values of `puts` into parts. That must not change the earlier history.
fn check_parts(puts: &[Put], hash: u32, rng: &mut Rng) -> Checked {
    let (mut all, mut versions, mut in_last_part) = (puts.to_vec(), BTreeMap::new(), 0);
    puts.iter().for_each(|(key, _)| *versions.entry(key).or_insert(0) += 1);
    for (key, count) in versions {
        in_last_part += count;
        if rng.chance(1, 3) {
            all.push((key.clone(), filler(std::mem::take(&mut in_last_part))));
        }
    }
    let mut rows = Observed::of_puts(&all, 1, -1);
    let (view, at) = (load(&rows)?.0, Some(Revision(1 + puts.len() as i64)));
    same("HashKV in parts", view.hash_kv(&rows, at).map(|it| it.hash), Ok(hash))?;
    let value_scans = all.len() - puts.len() + in_last_part.min(1);
    same("the reads of HashKV", rows.take(), Reads { gets: 0, record_scans: 1, value_scans, rows: 2 * puts.len() })?;
    same("the pages of a window", read_window(&view, &rows, puts)?, vec![puts.len()])?;
    same("the lookups in large parts", rows.take().gets, puts.len() - in_last_part)?;
    rows.abandoned_after = Some(1 + rng.below(2 * puts.len() as u64) as usize);
    same(
        "an abandoned HashKV",
        (view.hash_kv(&rows, at), Some(rows.take().rows)),
        (Err(Error::Stopped), rows.abandoned_after),
    )
}

/// A window reads eight full parts per call, and returns pages of 8 KiB until it has read all parts.
fn check_steps() -> Checked {
    let versions = PART_ROWS.div_ceil(LOOKUP_ROWS);
    let puts = Vec::from_iter((0..9 * versions).map(|at| numbered(at % 9)));
    let fillers = Vec::from_iter((0..9).map(|at| (numbered(at).0, filler(versions))));
    let rows = Observed::of_puts(&[&puts[..], &fillers].concat(), 1, -1);
    let short = (8_usize << 10).div_ceil(32 + puts[0].0.len() + puts[0].1.len());
    same("the first pages of a window", &read_window(&load(&rows)?.0, &rows, &puts)?[..2], &[short, 1_000])
}

fn check_small_loads(rng: &mut Rng) -> Checked {
    for beyond in [0, 1] {
        // Updates are read again, with a new scan after 64 other records.
        let puts = Vec::from_iter([0, 0].into_iter().chain(1..64 + beyond).chain([0, 100, 0, 101]).map(numbered));
        let expected = Reads { record_scans: 2 + beyond, rows: 2 * puts.len() - 2, ..Reads::default() };
        same("the reads of a load", load(&Observed::of_puts(&puts, 1, -1))?.1, expected)?;
        let old = Observed::of_puts(&puts[..3], 1, 15_999 + beyond as i64);
        same("the jobs for 16,000 revisions", load(&old)?.2, [1, 16][beyond])?;
    }
    let long = "x".repeat(one_of(rng, &[3_000, 9_000]));
    let puts = Vec::from_iter((0..8).map(|at| (format!("{long}{at}").into_bytes().into(), Blob::EMPTY)));
    let rows = Observed::of_puts(&puts, 1, -1);
    check_keys(&load(&rows)?.0, &rows, &puts)
}

fn check_large_load(keys: usize, expected_jobs: usize) -> Checked {
    let puts = Vec::from_iter((0..keys).map(numbered));
    let rows = Observed::of_puts(&puts, 100, -1);
    let (view, reads, jobs) = load(&rows)?;
    let samples = if jobs > 1 { keys / JOB_KEYS * 8 } else { 0 };
    same(format_args!("the jobs and reads for {keys} keys"), (jobs, reads.rows), (expected_jobs, keys + samples))?;
    succeeds("HashKV", view.hash_kv(&rows, None))?;
    same("the jobs of HashKV", rows.take().record_scans, keys.div_ceil(1 << 15))?;
    check_keys(&view, &rows, &puts)
}

fn check_keys(view: &View, rows: &Observed, puts: &[Put]) -> Checked {
    let all = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::From(Blob::EMPTY)) };
    let found = succeeds("a list", view.range(rows, &all))?.kvs;
    require(found.iter().map(|kv| &kv.key).eq(puts.iter().map(|(key, _)| key)), "the loaded keys differ")
}
