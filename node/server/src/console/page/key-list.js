// The paged list of the keys under a prefix.

import { ApiError, Code } from './api.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { Follower } from './follower.js';
import { integer, plural } from './format.js';
import { keysLink } from './links.js';
import { readPage } from './listing.js';
import { describePermissions, readPermissions } from './permissions.js';
import { button, empty, icon, notice } from './widgets.js';

/** @import {Page, Row} from './listing.js' */
/** @import {Bytes, Permission} from './types.js' */

/** The list is read this often even if the watch reports no change, because a watch can stall without an error. */
const INTERVAL_MS = 5000;
const REST_FACTOR = 4;

/**
 * Fills `element` with the list until `signal` fires.
 * @param {HTMLElement} element
 * @param {{prefix: Bytes, isGrouped: boolean, isPaused: () => boolean}} options
 * @param {AbortSignal} signal
 */
export function keyList(element, { prefix, isGrouped, isPaused }, signal) {
  /** @type {Bytes[]} The start of each page up to the current one. */
  const trail = [''];
  /** @type {Page | undefined} The first rows of a new page, while it is being read. */
  let partial;
  /** @type {Permission[]} */
  let permissions = [];
  /** @type {Bytes | undefined} */
  let selected;
  /** The revision of the latest known change under the prefix. */
  let changed = 0n;
  /** @type {Follower<Page>} */
  const follower = new Follower(
    {
      read,
      render,
      intervalMs: INTERVAL_MS,
      restFactor: REST_FACTOR,
      isOutdated: () => (follower.value?.revision ?? 0n) < changed,
      isPaused,
    },
    signal,
  );

  /** @param {AbortSignal} cancelled */
  async function read(cancelled) {
    const from = trail[trail.length - 1];
    const showStart = (/** @type {Page} */ start) => {
      if (cancelled.aborted) return;
      partial = start;
      render();
    };
    // A reload keeps the old rows until it is complete. Otherwise the list would shrink and grow again.
    const progress = follower.value?.from === from ? undefined : showStart;
    try {
      return await readPage({ prefix, from, isGrouped }, cancelled, progress);
    } catch (error) {
      if (ApiError.from(error).code === Code.denied) permissions = await readPermissions(cancelled).catch(() => []);
      throw error;
    } finally {
      if (!cancelled.aborted) partial = undefined;
    }
  }

  /** @param {() => unknown} move Changes `trail`. */
  async function turn(move) {
    move();
    await follower.reload();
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

  /** @param {Page | undefined} page */
  function content(page) {
    const { error } = follower;
    if (error?.code === Code.denied) return empty('Permission denied', describePermissions(permissions, prefix));
    if (page?.rows.length) return h('ul', { class: 'rows' }, page.rows.map(line));
    if (!page) return empty(error ? 'The keys cannot be read' : 'Loading…');
    if (trail.length > 1) return empty('No more keys');
    if (prefix) return empty('No key has this prefix');
    return empty('The store is empty', h('p', {}, 'Choose "New key" to create the first key.'));
  }

  function render() {
    const [page, error] = [partial ?? follower.value, follower.error];
    const { rows = [], next, remaining = 0n, skipped = 0n } = page ?? {};
    const end = rows.reduce((sum, row) => sum + row.count, skipped);
    const isPaged = next !== undefined || trail.length > 1;
    const position = isPaged && rows.length ? `${integer(skipped + 1n)}–${integer(end)} of ` : '';
    // Until the page that was asked for has arrived, `next` belongs to the previous one.
    const forward = () => next === undefined || next === trail.at(-1) || turn(() => trail.push(next));
    const back = () => trail.length > 1 && turn(() => trail.pop());
    patch(
      element,
      h(
        'div',
        {},
        error && error.code !== Code.denied && notice('bad', `The list cannot be updated: ${error.message}.`),
      ),
      h('div', { class: 'scroll' }, content(page)),
      h(
        'footer',
        {},
        h('span', { class: 'muted' }, partial ? 'Loading…' : page && position + plural(skipped + remaining, 'key')),
        button('Previous', back, { unavailable: trail.length === 1 }),
        button('Next', forward, { unavailable: next === undefined }),
      ),
    );
  }

  render();
  return {
    mark: follower.mark,
    reload: () => follower.reload(),
    /** @param {bigint} revision A revision at which keys under the prefix may have changed. */
    noteChange(revision) {
      changed = revision;
    },
    /** @param {Bytes | undefined} key */
    select(key) {
      selected = key;
      render();
    },
  };
}
