// The list of the latest changes under a prefix.

import { repeat } from './async.js';
import { escapeKey, preview } from './bytes.js';
import { h, patch } from './dom.js';
import { integer } from './format.js';
import { keysLink } from './links.js';
import { watch } from './watch.js';
import { badge, card, empty } from './widgets.js';

/** @import {Bytes, Tone, WatchEvent} from './types.js' */

const EVENTS_MAX = 50;
const RENDER_MS = 300;

/**
 * Fills `element` with the changes that happen until `signal` fires.
 * @param {HTMLElement} element
 * @param {Bytes} prefix
 * @param {(revision?: bigint) => void} changed Called with each revision at which keys may have changed, and without
 *   one if the watch has failed.
 * @param {AbortSignal} signal
 */
export function changeFeed(element, prefix, changed, signal) {
  /** @type {(WatchEvent | 'gap')[]} The newest event is last. */
  const events = [];
  /** @type {{label: string, tone: Tone, problem?: string}} */
  let state = { label: 'Connecting', tone: 'plain' };
  let isStale = true;
  const setState = (/** @type {typeof state} */ latest) => ([state, isStale] = [latest, true]);

  watch(
    prefix,
    {
      opened(revision) {
        setState({ label: 'Live', tone: 'good' });
        changed(revision);
      },
      changed(batch) {
        for (const event of batch.slice(-EVENTS_MAX)) {
          // Only a preview is shown, so large values are not kept.
          events.push({ ...event, kv: { ...event.kv, value: event.kv.value?.slice(0, 164) } });
        }
        events.splice(0, events.length - EVENTS_MAX);
        isStale = true;
        changed(BigInt(batch[batch.length - 1].kv.mod_revision));
      },
      skipped() {
        if (events.at(-1) !== 'gap') events.push('gap');
        setState({ label: 'Skipping ahead', tone: 'warn' });
      },
      failed(error) {
        setState({ label: 'Not connected', tone: 'bad', problem: error.message });
        changed();
      },
    },
    signal,
  );

  /** @param {WatchEvent | 'gap'} event */
  function line(event) {
    if (event === 'gap') {
      return h(
        'li',
        { class: 'gap muted' },
        'Some changes were skipped, because they were too many or already compacted.',
      );
    }
    const key = atob(event.kv.key);
    const link = h(
      'a',
      { href: keysLink(prefix, key) },
      badge(event.type ? { label: 'Delete', tone: 'bad' } : { label: 'Put', tone: 'good' }),
      h('code', {}, escapeKey(key.slice(0, 300))),
      h('code', { class: 'preview muted' }, preview(event.kv.value).text),
      h('span', { class: 'muted' }, `rev ${integer(event.kv.mod_revision)}`),
    );
    return h('li', {}, link);
  }

  function render() {
    if (!isStale) return;
    isStale = false;
    const placeholder = state.problem
      ? empty('Changes cannot be followed', h('p', {}, `The watch failed: ${state.problem}.`))
      : empty('No changes yet', h('p', {}, 'Puts and deletes under this prefix appear here as they happen.'));
    const list = events.length ? h('ul', { class: 'rows changes' }, events.toReversed().map(line)) : placeholder;
    patch(element, card('Changes', badge(state), h('div', { class: 'scroll' }, list)));
  }

  render();
  void repeat(RENDER_MS, signal, render);
}
