// The card that lists the prefix quotas with their use, as `quoratectl quota list` does.

import { ApiError, Code, call } from './api.js';
import { repeat } from './async.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { clock, size } from './format.js';
import { keysLink } from './links.js';
import { Pager } from './pager.js';
import { card, empty } from './widgets.js';

/** @import {Bytes, Quota} from './types.js' */

const RETRY_MS = 3000;

/**
 * Creates the card. It is hidden if it has no quota to show, or if the user may not list them. The member may have to
 * visit many prefixes for the list, so it is not polled.
 * @param {AbortSignal} signal
 */
export function quotaCard(signal) {
  const [time, content] = [h('span', { class: 'muted' }), h('div', { class: 'usage' })];
  const element = card('Quotas', time, content);
  const pager = new Pager(render);
  /** @type {Quota[]} */
  let quotas = [];
  let [browsed, problem, loading] = ['', '', new AbortController()];

  async function load() {
    loading.abort();
    loading = new AbortController();
    const options = { timeout: 30_000, signal: AbortSignal.any([signal, loading.signal]) };
    try {
      [quotas, problem] = [(await call('quorate/quota/list', {}, options)).quotas ?? [], ''];
    } catch (thrown) {
      if (options.signal.aborted) return;
      const { code, message } = ApiError.from(thrown);
      [quotas, problem] = [[], code === Code.denied ? '' : message];
    }
    patch(time, !problem && `Read at ${clock(Date.now())}`);
    render();
  }

  function render() {
    const shown = quotas.filter(
      ({ prefix = '' }) => atob(prefix).startsWith(browsed) || browsed.startsWith(atob(prefix)),
    );
    element.hidden = !shown.length && !problem;
    const titles = ['Prefix', 'Used', 'Limit', 'Use'].map((it) => h('th', {}, it));
    const table = h('table', {}, h('thead', {}, h('tr', {}, titles)), h('tbody', {}, pager.of(shown).map(row)));
    patch(content, problem ? empty('Not available', problem) : table, pager.footer(shown.length));
  }

  render();
  void load();
  void repeat(RETRY_MS, signal, () => problem && load());
  return {
    element,
    reload: load,
    /** @param {Bytes} prefix Only the quotas that limit some keys with this prefix are shown. */
    narrow(prefix) {
      browsed = prefix;
      render();
    },
  };
}

/** @param {Quota} quota */
function row({ prefix = '', each, largest = '', limit_bytes, used_bytes = '0' }) {
  const link = (/** @type {Bytes} */ name) =>
    h('a', { href: keysLink(name) }, name ? h('code', {}, escapeKey(name)) : 'All keys');
  const fullest = used_bytes !== '0' && h('div', { class: 'muted' }, 'Largest: ', link(atob(largest)));
  return h(
    'tr',
    {},
    h('th', { scope: 'row' }, each && 'Each child of ', link(atob(prefix)), each && fullest),
    [used_bytes, limit_bytes].map((bytes) => h('td', {}, size(Number(bytes)))),
    h('td', {}, `${(100n * BigInt(used_bytes)) / BigInt(limit_bytes)}%`),
  );
}
