// The card that lists the prefixes that use the most space.

import { Code, call } from './api.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { Follower } from './follower.js';
import { integer, size } from './format.js';
import { keysLink } from './links.js';
import { card, empty, failure } from './widgets.js';

/** @import {UsageEntry} from './types.js' */

const INTERVAL_MS = 5000;
/** The member scans its whole index for this card, so on a large store the card is updated rarely, and marked as old. */
const REST_FACTOR = 30;

/** @param {AbortSignal} signal */
export function usageCard(signal) {
  const content = h('div', { class: 'usage' }, empty('Loading…'));
  const read = (/** @type {AbortSignal} */ cancelled) =>
    call('quorate/usage', { depth: 2, limit: 10 }, { timeout: 30_000, signal: cancelled });
  const follower = new Follower({ read, render, intervalMs: INTERVAL_MS, restFactor: REST_FACTOR }, signal);

  function render() {
    const { value, error } = follower;
    if (error?.code === Code.denied) {
      return patch(content, empty('Not available', 'You need permission to read all keys.'));
    }
    const note = `One member's view at revision ${integer(value?.revision)}. Each prefix includes the prefixes below it.`;
    patch(
      content,
      failure('The sizes', follower),
      value && [table([value.total, ...(value.prefixes ?? [])]), h('footer', { class: 'muted' }, note)],
    );
  }

  return { element: card('Largest prefixes', follower.mark, content), reload: () => follower.reload() };
}

/** @param {UsageEntry[]} entries */
function table(entries) {
  const hasLimits = entries.some((it) => it.limit_bytes);
  const row = (/** @type {UsageEntry} */ { name = '', truncated, keys, live_bytes, history_bytes, limit_bytes }) => {
    const prefix = atob(name);
    const label = h('code', {}, escapeKey(prefix), truncated && '…');
    return h(
      'tr',
      {},
      h('th', { scope: 'row' }, prefix ? h('a', { href: keysLink(prefix) }, label) : 'All keys'),
      h('td', {}, integer(keys)),
      [live_bytes, history_bytes].map((bytes) => h('td', {}, size(Number(bytes ?? 0)))),
      hasLimits && h('td', {}, limit_bytes ? size(Number(limit_bytes)) : '–'),
    );
  };
  const titles = ['Prefix', 'Keys', 'Live', 'History', ...(hasLimits ? ['Limit'] : [])].map((it) => h('th', {}, it));
  return h('table', {}, h('thead', {}, h('tr', {}, titles)), h('tbody', {}, entries.map(row)));
}
