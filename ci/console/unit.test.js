// Tests the page's modules that need no browser. ci/console/run.sh copies them to ./page.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { escapeControls, escapeKey, fromText, parseKey, prefixRange, preview } from './page/bytes.js';
import { hexId, integer, size } from './page/format.js';
import { addRates, noHistograms, parseMetrics, quantile, total } from './page/metrics.js';
import { summarize } from './page/summary.js';

test('every key has a visible text that converts back to it', () => {
  assert.equal(escapeKey(fromText('a b/ü/日本')), 'a b/ü/日本');
  assert.equal(escapeKey('\0\xff\n\\x41'), '\\x00\\xff\\x0a\\\\x41');
  assert.equal(escapeKey(fromText('\u202e\ufeff\u00a0')), '\\xe2\\x80\\xae\\xef\\xbb\\xbf\\xc2\\xa0');
  const bytes = [...'\0\\x4 \x80\xa0\xbf\xc3\xe2\xed\xf0\xff'];
  for (const key of bytes.flatMap((a) => bytes.flatMap((b) => bytes.flatMap((c) => bytes.map((d) => a + b + c + d))))) {
    assert.equal(parseKey(escapeKey(key)), key);
  }
});

test('control characters are escaped, but line endings and right-to-left letters are not', () => {
  assert.equal(escapeControls('\x1b\r\x9b\u200f\u202e\u2066'), '\\u001b\\u000d\\u009b\\u200f\\u202e\\u2066');
  assert.equal(escapeControls('a\tb\r\n\u05d0\n'), 'a\tb\r\n\u05d0\n');
});

test('the range of a prefix carries over 0xff', () => {
  assert.deepEqual(prefixRange('a\xff\xff'), { start: 'a\xff\xff', end: 'b' });
  assert.deepEqual(prefixRange('\xff'), { start: '\xff', end: '\0' });
  assert.deepEqual(prefixRange(''), { start: '\0', end: '\0' });
});

test('a preview that is cut inside a character is still text', () => {
  assert.deepEqual(preview(btoa(fromText(`a${'日'.repeat(100)}`))), { size: 301, text: `a${'日'.repeat(39)}…` });
  assert.deepEqual(preview(btoa('\0\xff')), { size: 2, text: 'binary: 00 ff' });
});

test('64-bit numbers keep all digits', () => {
  assert.equal(hexId('18446744073709551615'), 'ffffffffffffffff');
  assert.equal(integer('9007199254740993'), '9,007,199,254,740,993');
});

test('sizes have the units and digits of quoratectl', () => {
  const sizes = [0, 999, 1000, 9949, 9950, 150_000, 999_999, 2 ** 31].map(size);
  assert.deepEqual(sizes, ['0 B', '999 B', '1.0 kB', '9.9 kB', '10 kB', '150 kB', '1000 kB', '2.1 GB']);
});

test('rates and percentiles come from the growth of the buckets, and a restart yields none', () => {
  const reading = (time, counts) => {
    const line = (le, at) =>
      `etcd_server_request_duration_seconds_bucket{success="true",type="Put",le="${le}"} ${counts[at]}`;
    return { ...parseMetrics(['0.001', '0.002', '+Inf'].map(line).join('\n')), time };
  };
  const [rates, before, after] = [noHistograms(), reading(0, [50, 50, 50]), reading(2000, [50, 150, 150])];
  assert.equal(addRates(rates, after, before), false);
  assert.equal(addRates(rates, before, after), true);
  assert.deepEqual(
    [total(rates.writes), quantile(rates.writes, 0.5), quantile(rates.reads, 0.5)],
    [50, 0.0015, undefined],
  );
});

test('the leader is the one of the highest term, and only while it responds', () => {
  const target = (id, leader, raftTerm, applied) => {
    const status = leader && {
      header: { member_id: id },
      leader,
      raftTerm,
      raftIndex: applied,
      raftAppliedIndex: applied,
    };
    return { id, name: `m${id}`, bases: [''], probe: { status } };
  };
  const split = summarize([target('1', '1', '9', '9007199254740992'), target('2', '2', '10', '9007199254740993')]);
  assert.deepEqual([split.leader.name, ...split.members.map((it) => it.lag)], ['m2', 1n, 0n]);
  assert.deepEqual([split.health.label, split.health.detail], ['Degraded', '1 of 2 members serving']);
  const orphaned = summarize([target('1'), target('2', '1', '2', '5'), target('3', '1', '2', '5')]);
  assert.deepEqual([orphaned.leader, orphaned.health.label], [undefined, 'No leader']);
});

test('a cluster that awaits a restore, or is paused for one, is not shown as healthy', () => {
  for (const [error, expected] of [
    ['the cluster awaits a restore', ['bad', 'Awaits a restore']],
    ['the cluster is paused for a restore', ['warn', 'Restoring']],
  ]) {
    const status = { header: { member_id: '1' }, leader: '1', errors: [error] };
    const { health } = summarize([{ id: '1', name: 'm1', bases: [''], probe: { status } }]);
    assert.deepEqual([health.tone, health.label], expected);
  }
});

test('a process that stops responding is not shown as starting', () => {
  const target = (isStarting) => ({ id: '1', bases: [''], probe: {}, process: { state: 'running' }, isStarting });
  const roles = summarize([target(true), target(false)]).members.map((it) => it.role);
  assert.deepEqual(roles, ['starting', 'unreachable']);
});
