// The card that lists the prefixes that use the most space.

import { ApiError, Code, call } from './api.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { clock, integer, size } from './format.js';
import { keysLink } from './links.js';
import { card, empty } from './widgets.js';

/** @import {Monitor} from './monitor.js' */
/** @import {UsageEntry} from './types.js' */

/**
 * Creates the card. The member scans its whole index for it, so it is not polled. It loads when the page opens, when a
 * NOSPACE alarm or an outage begins or ends, and on request.
 * @param {Monitor} monitor
 * @param {AbortSignal} signal
 */
export function usageCard(monitor, signal) {
  const time = h('span', { class: 'muted' });
  const content = h('div', { class: 'usage' }, empty('Loading…'));
  let loading = new AbortController();
  const load = async () => {
    loading.abort();
    loading = new AbortController();
    patch(time);
    if (!monitor.cluster?.status) return patch(content, empty('Not available', 'No member responds.'));
    const options = { timeout: 30_000, signal: AbortSignal.any([signal, loading.signal]) };
    try {
      const { total, prefixes = [], revision } = await call('quorate/usage', { depth: 2, limit: 10 }, options);
      const note = `One member's view at revision ${integer(revision)}. Each prefix includes the prefixes below it.`;
      patch(content, table([total, ...prefixes]), h('footer', { class: 'muted' }, note));
      patch(time, `Read at ${clock(Date.now())}`);
    } catch (thrown) {
      if (options.signal.aborted) return;
      const { code, message } = ApiError.from(thrown);
      patch(content, empty('Not available', code === Code.denied ? 'You need permission to read all keys.' : message));
    }
  };
  let loadedState = '';
  monitor.subscribe(() => {
    const { status, alarms = [] } = monitor.cluster ?? {};
    const state = JSON.stringify([!!status, alarms.some((it) => it.kind === 'NOSPACE')]);
    if (state !== loadedState) void load();
    loadedState = state;
  }, signal);
  return { element: card('Largest prefixes', time, content), reload: load };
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
