// The paged list of the keys under a prefix.

import { ApiError, Code, reads } from './api.js';
import { repeat } from './async.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { integer, plural } from './format.js';
import { keysLink } from './links.js';
import { readPage } from './listing.js';
import { describePermissions, readPermissions } from './permissions.js';
import { button, empty, icon, notice } from './widgets.js';

/** @import {Page, Row} from './listing.js' */
/** @import {Bytes, Permission} from './types.js' */

/** The list is reloaded at most this often while keys change. */
const RELOAD_MS = 1000;

/**
 * Fills `element` with the list until `signal` fires.
 * @param {HTMLElement} element
 * @param {Bytes} prefix
 * @param {boolean} isGrouped
 * @param {AbortSignal} signal
 */
export function keyList(element, prefix, isGrouped, signal) {
  /** @type {{from: Bytes, skipped: bigint}[]} The start of each page up to the current one, and the keys before it. */
  const trail = [{ from: '', skipped: 0n }];
  /** @type {(Page & {skipped: bigint, isPartial?: boolean}) | undefined} */
  let page;
  /** @type {ApiError | undefined} */
  let error;
  /** @type {Permission[]} */
  let permissions = [];
  /** @type {Bytes | undefined} */
  let selected;
  /** @type {AbortController | undefined} Set while a page is being read. */
  let loading;
  /** The revision of the latest known change under the prefix. */
  let changed = 0n;
  /** Whether changes may have been missed since the last read began. */
  let isUnwatched = false;
  /** The time before which the list is not reloaded by itself. */
  let idleUntil = 0;

  async function load() {
    loading?.abort();
    loading = new AbortController();
    isUnwatched = false;
    const wasLocal = reads.areLocal;
    const [cancelled, began] = [AbortSignal.any([signal, loading.signal]), performance.now()];
    const { from, skipped } = trail[trail.length - 1];
    const showStart = (/** @type {Page} */ start) => {
      if (cancelled.aborted) return;
      page = { ...start, skipped, isPartial: true };
      render();
    };
    // A reload keeps the old rows until it is complete. Otherwise the list would shrink and grow again.
    const progress = page?.skipped === skipped && !page.isPartial ? undefined : showStart;
    const result = await readPage({ prefix, from, isGrouped }, cancelled, progress).catch(ApiError.from);
    const isDenied = result instanceof ApiError && result.code === Code.denied;
    if (isDenied) permissions = await readPermissions(cancelled).catch(() => []);
    if (cancelled.aborted) return;
    [page, error] =
      result instanceof ApiError ? [isDenied ? undefined : page, result] : [{ ...result, skipped }, undefined];
    loading = undefined;
    // A page that is slow to read is reloaded less often, unless the read has only waited for a lost leader.
    const cost = reads.areLocal === wasLocal ? performance.now() - began : 0;
    idleUntil = performance.now() + Math.max(RELOAD_MS, 4 * cost);
    render();
  }

  /** @param {() => unknown} move Changes `trail`. */
  async function turn(move) {
    move();
    await load();
    element.querySelector('.scroll')?.scrollTo(0, 0);
  }

  /** @param {Row} row */
  function line({ name, kv, count }) {
    const href = kv ? keysLink(prefix, name) : keysLink(name);
    // A prefix that ends inside a segment is shown with the whole segment.
    const label = escapeKey(name.slice(prefix.lastIndexOf('/') + 1) || name);
    const link = h(
      'a',
      { href, title: escapeKey(name), 'aria-current': !!kv && name === selected && 'true' },
      icon(kv ? 'key' : 'folder'),
      h('code', {}, label),
      h('span', { class: 'muted' }, kv ? `rev ${integer(kv.mod_revision)}` : plural(count, 'key')),
    );
    return h('li', { class: kv ? 'key' : 'group' }, link);
  }

  function content() {
    if (error?.code === Code.denied) return empty('Permission denied', describePermissions(permissions, prefix));
    if (page?.rows.length) return h('ul', { class: 'rows' }, page.rows.map(line));
    if (!page) return empty(error ? 'The keys cannot be read' : 'Loading…');
    if (trail.length > 1) return empty('No more keys');
    if (prefix) return empty('No key has this prefix');
    return empty('The store is empty', h('p', {}, 'Choose "New key" to create the first key.'));
  }

  function render() {
    const { rows = [], next, remaining = 0n, skipped = 0n } = page ?? {};
    const end = rows.reduce((sum, row) => sum + row.count, skipped);
    const isPaged = next !== undefined || trail.length > 1;
    const position = isPaged && rows.length ? `${integer(skipped + 1n)}–${integer(end)} of ` : '';
    // Until the page that was asked for has arrived, `next` belongs to the previous one.
    const forward = () =>
      next === undefined ||
      next === trail[trail.length - 1].from ||
      turn(() => trail.push({ from: next, skipped: end }));
    const back = () => trail.length > 1 && turn(() => trail.pop());
    patch(
      element,
      h(
        'div',
        {},
        error && error.code !== Code.denied && notice('bad', `The list cannot be updated: ${error.message}.`),
      ),
      h('div', { class: 'scroll' }, content()),
      h(
        'footer',
        {},
        h(
          'span',
          { class: 'muted' },
          page?.isPartial ? 'Loading…' : page && position + plural(skipped + remaining, 'key'),
        ),
        button('Previous', back, { unavailable: trail.length === 1 }),
        button('Next', forward, { unavailable: next === undefined }),
      ),
    );
  }

  render();
  void load();
  void repeat(200, signal, () => {
    const isStale = error ? error.code !== Code.denied : page && (isUnwatched || page.revision < changed);
    return isStale && !loading && performance.now() >= idleUntil && load();
  });
  return {
    reload: load,
    /** @param {bigint} [revision] A revision at which keys under the prefix may have changed, if one is known. */
    noteChange(revision) {
      if (revision === undefined) isUnwatched = true;
      else if (revision > changed) changed = revision;
    },
    /** @param {Bytes | undefined} key */
    select(key) {
      selected = key;
      render();
    },
  };
}
