// The Leases page: a list of leases with their remaining time, and the keys of the selected lease.

import { ApiError, Code, call } from './api.js';
import { escapeKey } from './bytes.js';
import { contact } from './contact.js';
import { showDialog } from './dialog.js';
import { h, patch } from './dom.js';
import { Follower } from './follower.js';
import { hexId, integer, plural } from './format.js';
import { attachedKeys, listLeases, parseLeaseId } from './leases.js';
import { keysLink } from './links.js';
import { Pager } from './pager.js';
import { button, card, empty, failure, icon, notice, toast } from './widgets.js';

/** @import {Monitor} from './monitor.js' */
/** @import {Bytes, View} from './types.js' */

const INTERVAL_MS = 3000;
const ENDED = 'expired or revoked';

/**
 * @param {Monitor} _monitor
 * @param {AbortSignal} signal
 * @returns {View}
 */
export function leasesView(_monitor, signal) {
  const [count, list, side] = [h('span', { class: 'muted' }), h('div', { class: 'leases' }), h('div')];
  const listed = new Follower({ read: listLeases, render, intervalMs: INTERVAL_MS }, signal);
  /** @type {Follower<Map<string, string>>} The remaining time of each lease on the page. */
  const times = new Follower({ read: readTimes, render, intervalMs: INTERVAL_MS, restFactor: 0 }, signal);
  const pager = new Pager(render);
  /** The IDs on the page when their times were last requested. */
  let timedIds = '';
  /** @type {string | undefined} */
  let selected;
  /** @type {ReturnType<typeof leaseCard> | undefined} */
  let shown;
  let detail = new AbortController();
  const shownIds = () => pager.of(listed.value?.ids ?? []);
  const reload = () => listed.reload();

  /** @param {AbortSignal} cancelled */
  async function readTimes(cancelled) {
    const ids = shownIds();
    timedIds = ids.join();
    const texts = await Promise.all(ids.map((id) => remaining(id, cancelled)));
    return new Map(ids.map((id, index) => [id, texts[index]]));
  }

  function render() {
    if (shownIds().join() !== timedIds) void times.reload();
    const { value, error } = listed;
    const { ids = [], isCut = false } = value ?? {};
    const row = (/** @type {string} */ id) =>
      h(
        'li',
        {},
        h(
          'a',
          { href: `#/leases?id=${hexId(id)}`, 'aria-current': id === selected && 'true' },
          h('code', {}, hexId(id)),
          h('span', { class: 'muted' }, times.value?.get(id)),
        ),
      );
    const denial = 'You may not list the leases. You can still enter the ID of a lease.';
    patch(count, value && `${isCut ? 'More than ' : ''}${plural(ids.length, 'lease')}`);
    patch(
      list,
      error?.code === Code.denied ? empty('Not available', denial) : failure('The leases', listed),
      isCut && notice('info', `Only ${integer(ids.length)} leases are listed. Enter the ID of any other lease.`),
      ids.length > 0 && h('ul', { class: 'rows' }, shownIds().map(row)),
      pager.footer(ids.length),
      !error && !ids.length && empty(value ? 'There are no leases' : 'Loading…'),
    );
  }

  /** @param {URLSearchParams} parameters */
  function navigate(parameters) {
    const text = parameters.get('id');
    detail.abort();
    detail = new AbortController();
    selected = parseLeaseId(text ?? '');
    shown = selected ? leaseCard(selected, reload, AbortSignal.any([signal, detail.signal])) : undefined;
    if (shown) {
      side.replaceChildren(shown.element);
      side.querySelector('h2')?.focus();
    } else if (text) {
      side.replaceChildren(notice('bad', 'A lease ID has up to 16 hexadecimal digits, such as 694d77aa9e38260f.'));
    } else side.replaceChildren();
    render();
  }

  const input = h('input', { placeholder: 'Lease ID', 'aria-label': 'Lease ID', autocapitalize: 'off' });
  /** @param {SubmitEvent} event */
  const search = (event) => {
    event.preventDefault();
    location.hash = `#/leases?${new URLSearchParams({ id: input.value.trim() })}`;
  };
  const element = h(
    'div',
    { class: 'stack' },
    h(
      'div',
      { class: 'heading' },
      h('h1', {}, 'Leases'),
      button('Refresh', () => Promise.all([reload(), shown?.reload()])),
    ),
    h('form', { role: 'search', onsubmit: search }, input, h('button', {}, 'Show')),
    h('div', { class: 'browser' }, card('All leases', [listed.mark, count], list), side),
  );
  return { element, navigate };
}

/**
 * Describes the time that a lease has left.
 * @param {string} id
 * @param {AbortSignal} signal
 */
async function remaining(id, signal) {
  try {
    contact.requireLeader();
    const { TTL = '0', grantedTTL } = await call('lease/timetolive', { ID: id }, { signal, timeout: INTERVAL_MS });
    return TTL.startsWith('-') ? ENDED : `${integer(TTL)} of ${integer(grantedTTL)} s left`;
  } catch (error) {
    return ApiError.from(error).message;
  }
}

/**
 * Creates the card of one lease.
 * @param {string} id
 * @param {() => unknown} revoked
 * @param {AbortSignal} signal
 */
function leaseCard(id, revoked, signal) {
  const [time, content] = [h('p', { class: 'time' }, 'Loading…'), h('div')];
  const pager = new Pager(render);
  const options = { render, intervalMs: INTERVAL_MS };
  const attached = new Follower({ ...options, read: (cancelled) => attachedKeys(id, cancelled) }, signal);
  const left = new Follower({ ...options, read: (cancelled) => remaining(id, cancelled), restFactor: 0 }, signal);

  function keyCount() {
    const { value } = attached;
    return value && `${value.isCut ? 'more than ' : ''}${plural(value.keys.length, 'key')}`;
  }

  function render() {
    const keys = attached.value?.keys ?? [];
    const row = (/** @type {Bytes} */ key) => {
      const href = keysLink(key.slice(0, key.lastIndexOf('/') + 1), key);
      return h('li', {}, h('a', { href }, h('code', {}, escapeKey(key))));
    };
    patch(time, left.value ?? 'Loading…');
    patch(
      content,
      attached.error?.code === Code.denied
        ? empty('The keys are not available', 'You need permission to read all of them.')
        : failure('The keys', attached),
      attached.value && h('h3', {}, `Attached: ${keyCount()}`),
      keys.length > 0 && h('ul', { class: 'rows' }, pager.of(keys).map(row)),
      pager.footer(keys.length),
    );
  }

  async function revoke() {
    // Keys may have been attached since the card was opened.
    await attached.reload();
    if (signal.aborted) return;
    const keys = attached.error ? 'an unknown number' : keyCount();
    const text = `This ends the lease ${hexId(id)} and deletes its keys (${keys}).`;
    let mayBeRevoked = false;
    const submit = async () => {
      await call('lease/revoke', { ID: id }).catch((/** @type {ApiError} */ error) => {
        // An earlier attempt may have revoked the lease, or it has expired.
        if (error.code === Code.notFound) return;
        mayBeRevoked ||= error.isIndefinite;
        const outcome = mayBeRevoked ? 'The lease may or may not be revoked' : 'The lease was not revoked';
        throw new Error(`${outcome}: ${error.message}.`);
      });
    };
    const question = { title: 'Revoke this lease?', content: [h('p', {}, text)], action: 'Revoke', isDangerous: true };
    if (!(await showDialog({ ...question, submit }))) return;
    toast(`The lease ${hexId(id)} has ended.`);
    close();
    revoked();
  }

  const close = () => (location.hash = '#/leases');
  const actions = h(
    'div',
    { class: 'actions' },
    button('Revoke', revoke, { class: 'danger' }),
    button(icon('close'), close, { class: 'quiet', 'aria-label': 'Close the lease' }),
  );
  const heading = h('h2', { tabindex: -1 }, h('code', {}, hexId(id)));
  const element = h(
    'section',
    { class: 'card detail', 'aria-label': 'Lease' },
    h('header', {}, heading, attached.mark, actions),
    time,
    content,
  );
  return { element, reload: () => Promise.all([attached.reload(), left.reload()]) };
}
