// The list of the latest changes under a prefix.

import { repeat } from './async.js';
import { escapeKey, preview } from './bytes.js';
import { contact } from './contact.js';
import { h, patch } from './dom.js';
import { integer } from './format.js';
import { keysLink } from './links.js';
import { watch } from './watch.js';
import { badge, card, empty } from './widgets.js';

/** @import {Bytes, Tone, WatchEvent} from './types.js' */
/** @import {Gap} from './watch.js' */
/** @typedef {{label: string, tone: Tone, problem?: string}} State */

const EVENTS_MAX = 50;
const RENDER_MS = 300;
/** @type {Record<Gap, string>} */
const GAPS = {
  busy: 'Some changes were skipped, because they were too many.',
  compacted: 'Earlier changes are not shown, because a compaction or a restore has removed them.',
};
/** @type {State} */
const CONNECTING = { label: 'Connecting', tone: 'plain' };
/** @type {State} The watch of a member that is cut off stays open, and reports nothing. */
const IN_DOUBT = {
  label: 'Not current',
  tone: 'warn',
  problem: 'The member that serves this page may be missing them.',
};

/**
 * Fills `element` with the changes that happen until `signal` fires.
 * @param {HTMLElement} element
 * @param {Bytes} prefix
 * @param {(revision: bigint, events: WatchEvent[]) => void} changed Called with each revision at which keys may have
 *   changed, and with the changes that are known.
 * @param {AbortSignal} signal
 */
export function changeFeed(element, prefix, changed, signal) {
  /** @type {(WatchEvent | Gap)[]} The newest event is last. */
  const events = [];
  let state = CONNECTING;
  let isInDoubt = false;
  let isStale = true;
  const setState = (/** @type {State} */ latest) => ([state, isStale] = [latest, true]);

  const reconnect = watch(
    prefix,
    {
      opened(revision) {
        setState({ label: 'Live', tone: 'good' });
        changed(revision, []);
      },
      changed(batch) {
        for (const event of batch.slice(-EVENTS_MAX)) {
          // Only a preview is shown, so large values are not kept.
          events.push({ ...event, kv: { ...event.kv, value: event.kv.value?.slice(0, 164) } });
        }
        events.splice(0, events.length - EVENTS_MAX);
        isStale = true;
        changed(BigInt(batch[batch.length - 1].kv.mod_revision), batch);
      },
      skipped(reason) {
        // A restore may have discarded the listed changes.
        if (reason === 'compacted') events.length = 0;
        if (events.at(-1) !== reason) events.push(reason);
        setState({ label: 'Skipping ahead', tone: 'warn' });
      },
      failed(error) {
        setState({ label: 'Not connected', tone: 'bad', problem: `The watch failed: ${error.message}.` });
      },
    },
    signal,
  );

  /** @param {WatchEvent | Gap} event */
  function line(event) {
    if (typeof event === 'string') return h('li', { class: 'gap muted' }, GAPS[event]);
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
    if (isInDoubt !== !!contact.doubt) {
      [isInDoubt, isStale] = [!isInDoubt, true];
      // After an outage, a connection can be dead without the browser knowing it.
      if (!isInDoubt) {
        state = CONNECTING;
        reconnect();
      }
    }
    if (!isStale) return;
    isStale = false;
    const shown = isInDoubt && !state.problem ? IN_DOUBT : state;
    const placeholder = shown.problem
      ? empty('Changes cannot be followed', h('p', {}, shown.problem))
      : empty('No changes yet', h('p', {}, 'Puts and deletes under this prefix appear here as they happen.'));
    const list = events.length ? h('ul', { class: 'rows changes' }, events.toReversed().map(line)) : placeholder;
    patch(element, card('Changes', badge(shown), h('div', { class: 'scroll' }, list)));
  }

  render();
  void repeat(RENDER_MS, signal, render);
}
