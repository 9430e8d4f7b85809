// The card that lists the prefix quotas with their use, as `quoratectl quota list` does.

import { Code, call } from './api.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { Follower } from './follower.js';
import { size } from './format.js';
import { keysLink } from './links.js';
import { Pager } from './pager.js';
import { card, failure } from './widgets.js';

/** @import {Bytes, Quota} from './types.js' */

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 30_000;
/** Live keys and history together may use this many times the limit. (`HISTORY_FACTOR` in core/src/quota.rs) */
const HISTORY_FACTOR = 2n;

/**
 * Creates the card. It is hidden if it has no quota to show, or if the user may not list them.
 * @param {AbortSignal} signal
 */
export function quotaCard(signal) {
  let browsed = '';
  const follower = new Follower({ read, render, intervalMs: INTERVAL_MS }, signal);
  const content = h('div', { class: 'usage' });
  const element = card('Quotas', follower.mark, content);
  const pager = new Pager(render);

  /** @param {AbortSignal} cancelled */
  async function read(cancelled) {
    const options = { timeout: TIMEOUT_MS, signal: cancelled };
    const { quotas = [] } = await call('quorate/quota/list', {}, options);
    /** @type {Map<Bytes, string>} The used bytes of the children that contain the browsed prefix. */
    const children = new Map();
    for (const child of quotas.flatMap((quota) => childOf(quota, browsed) ?? [])) {
      const { total } = await call('quorate/usage', { prefix: btoa(child) }, options);
      const live = BigInt(total.live_bytes ?? 0);
      const share = (live + BigInt(total.history_bytes ?? 0) + HISTORY_FACTOR - 1n) / HISTORY_FACTOR;
      children.set(child, String(live > share ? live : share));
    }
    return { quotas, children };
  }

  /** @param {Quota} quota */
  function row(quota) {
    const { prefix = '', each, largest = '', limit_bytes, used_bytes = '0' } = quota;
    const child = childOf(quota, browsed);
    const used = child ? follower.value?.children.get(child) : used_bytes;
    const which = child ? ['This child: ', link(child)] : used_bytes !== '0' && ['Largest: ', link(atob(largest))];
    const note = each && which && h('div', { class: 'muted' }, which);
    return h(
      'tr',
      {},
      h('th', { scope: 'row' }, each && 'Each child of ', link(atob(prefix)), note),
      [used, limit_bytes].map((bytes) => h('td', {}, bytes ? size(Number(bytes)) : '…')),
      h('td', {}, used ? `${(100n * BigInt(used)) / BigInt(limit_bytes)}%` : '…'),
    );
  }

  function render() {
    const { value, error } = follower;
    const shown = (value?.quotas ?? []).filter(
      ({ prefix = '' }) => atob(prefix).startsWith(browsed) || browsed.startsWith(atob(prefix)),
    );
    element.hidden = value ? !shown.length : !error || error.code === Code.denied;
    const titles = ['Prefix', 'Used', 'Limit', 'Use'].map((it) => h('th', {}, it));
    const table = h('table', {}, h('thead', {}, h('tr', {}, titles)), h('tbody', {}, pager.of(shown).map(row)));
    patch(content, failure('The quotas', follower), value && table, pager.footer(shown.length));
  }

  render();
  return {
    element,
    reload: () => follower.reload(),
    /** @param {Bytes} prefix Only the quotas that limit some keys with this prefix are shown. */
    narrow(prefix) {
      browsed = prefix;
      render();
      if (follower.value?.quotas.some((quota) => childOf(quota, browsed))) void follower.reload();
    },
  };
}

/**
 * Returns the child of `quota` that contains all keys with the prefix `browsed`, if each child has its own limit. A slash
 * ends a child unless it directly follows the quota's prefix.
 * @param {Quota} quota
 * @param {Bytes} browsed
 */
function childOf({ prefix = '', each }, browsed) {
  const parent = atob(prefix);
  if (!each || !browsed.startsWith(parent)) return undefined;
  return browsed.slice(0, browsed.indexOf('/', parent.length + 1) + 1) || undefined;
}

/** @param {Bytes} prefix */
function link(prefix) {
  return h('a', { href: keysLink(prefix) }, prefix ? h('code', {}, escapeKey(prefix)) : 'All keys');
}
