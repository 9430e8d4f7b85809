// The panel that shows one key with its value, its lease and its history.

import { ApiError, call } from './api.js';
import { escapeKey } from './bytes.js';
import { h, patch } from './dom.js';
import { Follower } from './follower.js';
import { hexId, integer, size } from './format.js';
import { deleteKey } from './key-dialogs.js';
import { KeyHistory, hasRevision, readKey, readReply } from './key-history.js';
import { createValueView } from './value-view.js';
import { badge, button, empty, icon, notice, toast } from './widgets.js';

/** @import {Child} from './dom.js' */
/** @import {Bytes, KeyValue, Replies, WatchEvent} from './types.js' */

const INTERVAL_MS = 1000;

/**
 * @param {Bytes} key
 * @param {object} page
 * @param {() => boolean} page.isPaused
 * @param {() => boolean} page.mayWrite
 * @param {(kv: KeyValue) => unknown} page.edit
 * @param {() => void} page.written
 * @param {() => void} page.close
 * @param {AbortSignal} signal
 */
export function keyDetail(key, page, signal) {
  /** @type {KeyValue | null | undefined} Null if the key does not exist, and undefined until that is known. */
  let current;
  /** @type {KeyValue | undefined} The older version that the user has selected. */
  let older;
  /** @type {Replies['lease/timetolive'] | undefined} */
  let lease;
  /** @type {bigint | undefined} The store's revision when `current` was last read. */
  let readRevision;
  let mustDiscard = false;
  /** Runs the updates of this panel one after another. */
  let queue = Promise.resolve();
  const [history, value] = [new KeyHistory(key, signal), createValueView(signal)];
  const [actions, facts, versions] = [h('div', { class: 'actions' }), h('div'), h('div')];

  const follower = new Follower(
    {
      read: (cancelled) => run(() => refresh(cancelled)).then(() => current),
      render,
      intervalMs: INTERVAL_MS,
      restFactor: 1,
      isPaused: page.isPaused,
    },
    signal,
  );

  /** @param {() => Promise<void>} task */
  function run(task) {
    const result = queue.then(task);
    queue = result.catch(() => undefined);
    return result;
  }

  /** @param {AbortSignal} cancelled */
  async function refresh(cancelled) {
    // Polling without the value stays cheap for a large value, and for a key that changes all the time.
    const keysOnly = !!current;
    const { header, kvs } = await readReply(key, { keysOnly, signal: cancelled });
    // After a restore, a key can have the same revision as before, but another value, lease or history.
    const oldest = history.oldestRevision ?? readRevision;
    if (oldest && !(await hasRevision(key, oldest, cancelled))) mustDiscard = true;
    if (mustDiscard || kvs?.[0].mod_revision !== current?.mod_revision || current === undefined) {
      current = (keysOnly ? await readKey(key, { signal: cancelled }) : kvs?.[0]) ?? null;
      if (mustDiscard) history.clear();
      mustDiscard = false;
      render();
    }
    readRevision = BigInt(header.revision ?? 0);
    await history.update(current);
    // This call needs the leader, so its failure must not hide the key.
    const options = { signal: cancelled, timeout: 1500 };
    lease = current?.lease
      ? await call('lease/timetolive', { ID: current.lease }, options).catch(() => undefined)
      : undefined;
  }

  /** @param {KeyValue} kv */
  async function remove(kv) {
    if (await deleteKey(key, kv)) page.written();
  }

  /** Reads the value and the history again, even if they appear unchanged. */
  function reload() {
    mustDiscard = true;
    return follower.reload();
  }

  async function showOlder() {
    try {
      await run(() => history.loadOlder());
      render();
    } catch (error) {
      if (!signal.aborted) toast(`Older versions cannot be read: ${ApiError.from(error).message}.`, 'bad');
    }
  }

  /** @param {WatchEvent[]} events */
  function noteChanges(events) {
    if (events.some(({ kv }) => atob(kv.key) === key)) history.hasChanged = true;
  }

  /** @param {bigint} revision */
  async function showVersion(revision) {
    try {
      older = revision === BigInt(current?.mod_revision ?? 0) ? undefined : await readKey(key, { revision, signal });
      render();
    } catch (error) {
      toast(`Revision ${revision} cannot be read: ${ApiError.from(error).message}.`, 'bad');
    }
  }

  /** @param {KeyValue} kv */
  function factList(kv) {
    /** @type {(label: string, ...content: (Child | Child[])[]) => HTMLElement} */
    const fact = (label, ...content) => h('div', {}, h('dt', {}, label), h('dd', {}, ...content));
    const remaining = !older && lease && `${integer(lease.TTL)} of ${integer(lease.grantedTTL)} s left`;
    return h(
      'dl',
      { class: 'facts' },
      fact('Version', integer(kv.version)),
      fact('Created', `rev ${integer(kv.create_revision)}`),
      fact('Modified', `rev ${integer(kv.mod_revision)}`),
      fact('Lease', kv.lease ? [h('code', {}, hexId(kv.lease)), h('span', { class: 'muted' }, remaining)] : 'None'),
    );
  }

  /** @param {KeyValue | undefined} shown */
  function versionList(shown) {
    const items = history.versions.map((it) => {
      if (!it.version) {
        const revision = h('span', { class: 'muted' }, `rev ${integer(it.revision)}`);
        return h('li', { class: 'deletion' }, badge({ label: 'Deleted', tone: 'bad' }), revision);
      }
      const label = [
        h('strong', {}, `v${it.version}`),
        h('code', {}, it.text),
        h('span', { class: 'muted' }, `${size(it.size)} · rev ${integer(it.revision)}`),
      ];
      const isShown = String(it.revision) === shown?.mod_revision;
      return h(
        'li',
        {},
        button(label, () => showVersion(it.revision), { 'aria-current': isShown && 'true' }),
      );
    });
    const notes = {
      compacted: 'Older versions have been compacted.',
      first: 'No older version was found.',
      timeout: 'No older version was found before the search timed out.',
    };
    const note = history.end && notes[history.end];
    const unavailable = !!history.end && history.end !== 'timeout';
    const more = button('Show older', showOlder, { unavailable });
    return [
      h('h3', {}, 'History'),
      h('ul', { class: 'rows versions' }, items),
      h('footer', {}, h('span', { class: 'muted' }, note), more),
    ];
  }

  function render() {
    const [shown, kv] = [older ?? current ?? undefined, current];
    const problem = follower.error?.message;
    const isListed = history.versions.some((it) => String(it.revision) === older?.mod_revision);
    const isGone = history.end === 'compacted' && !isListed;
    patch(
      actions,
      page.mayWrite() && [
        button('Edit', () => kv && page.edit(kv), { unavailable: !kv || !!older }),
        button('Delete', () => kv && remove(kv), { class: 'danger', unavailable: !kv || !!older }),
      ],
      button(icon('close'), page.close, { class: 'quiet', 'aria-label': 'Close the key' }),
    );
    patch(
      facts,
      h(
        'div',
        {},
        problem &&
          notice('bad', `The key cannot be read: ${problem}.`, shown && ' The value below may be out of date.'),
        older &&
          notice(
            'info',
            `This is an older version, from revision ${integer(older.mod_revision)}.`,
            isGone && ' The store no longer has it.',
          ),
      ),
      shown ? factList(shown) : !problem && empty(current === null ? 'This key does not exist' : 'Loading…'),
    );
    value.element.hidden = !shown;
    if (shown) value.show(shown, history.versions);
    patch(versions, (history.versions.length > 0 || !!history.end) && versionList(shown));
  }

  render();
  const heading = h('h2', { tabindex: -1 }, h('code', {}, escapeKey(key)));
  const element = h(
    'section',
    { class: 'card detail', 'aria-label': 'Key' },
    h('header', {}, heading, follower.mark, actions),
    facts,
    value.element,
    versions,
  );
  return { element, focus: () => heading.focus(), render, reload, noteChanges, update: () => follower.reload() };
}
