// The Leases page: a list of leases with their remaining time, and the keys of the selected lease.

import { ApiError, Code, call } from './api.js';
import { repeat } from './async.js';
import { escapeKey } from './bytes.js';
import { showDialog } from './dialog.js';
import { h, patch } from './dom.js';
import { clock, hexId, integer, plural } from './format.js';
import { attachedKeys, listLeases, parseLeaseId } from './leases.js';
import { keysLink } from './links.js';
import { Pager } from './pager.js';
import { button, card, empty, icon, notice, toast } from './widgets.js';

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
  const pager = new Pager(() => readTimes());
  /** @type {{ids: string[], isCut: boolean} | undefined} */
  let listed;
  /** @type {Map<string, string>} The remaining time of each lease on the page. */
  let times = new Map();
  /** @type {ApiError | undefined} */
  let error;
  /** @type {string | undefined} */
  let selected;
  /** @type {ReturnType<typeof leaseCard> | undefined} */
  let shown;
  const readTime = h('p', { class: 'muted' });
  let [loading, polling, detail] = [new AbortController(), new AbortController(), new AbortController()];

  /** The member visits every lease for the list, so it is not polled. */
  async function load() {
    loading.abort();
    loading = new AbortController();
    const limit = AbortSignal.any([signal, loading.signal]);
    try {
      [listed, error] = [await listLeases(limit), undefined];
    } catch (thrown) {
      if (limit.aborted) return;
      [listed, error] = [undefined, ApiError.from(thrown)];
    }
    patch(readTime, listed && `Listed at ${clock(Date.now())}`);
    readTimes();
  }

  function readTimes() {
    polling.abort();
    polling = new AbortController();
    const [ids, limit] = [pager.of(listed?.ids ?? []), AbortSignal.any([signal, polling.signal])];
    render();
    void repeat(INTERVAL_MS, limit, async () => {
      const texts = await Promise.all(ids.map((id) => remaining(id, limit)));
      if (limit.aborted) return;
      times = new Map(ids.map((id, index) => [id, texts[index]]));
      render();
    });
  }

  function render() {
    const { ids = [], isCut = false } = listed ?? {};
    const row = (/** @type {string} */ id) =>
      h(
        'li',
        {},
        h(
          'a',
          { href: `#/leases?id=${hexId(id)}`, 'aria-current': id === selected && 'true' },
          h('code', {}, hexId(id)),
          h('span', { class: 'muted' }, times.get(id)),
        ),
      );
    const denial = 'You may not list the leases. You can still enter the ID of a lease.';
    patch(count, listed && `${isCut ? 'More than ' : ''}${plural(ids.length, 'lease')}`);
    patch(
      list,
      isCut && notice('info', `Only ${integer(ids.length)} leases are listed. Enter the ID of any other lease.`),
      ids.length > 0 && h('ul', { class: 'rows' }, pager.of(ids).map(row)),
      pager.footer(ids.length),
      error && empty('Not available', error.code === Code.denied ? denial : error.message),
      !error && !ids.length && empty(listed ? 'There are no leases' : 'Loading…'),
    );
  }

  /** @param {URLSearchParams} parameters */
  function navigate(parameters) {
    const text = parameters.get('id');
    detail.abort();
    detail = new AbortController();
    selected = parseLeaseId(text ?? '');
    shown = selected ? leaseCard(selected, load, AbortSignal.any([signal, detail.signal])) : undefined;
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
  void load();
  const element = h(
    'div',
    { class: 'stack' },
    h(
      'div',
      { class: 'heading' },
      h('h1', {}, 'Leases'),
      readTime,
      button('Refresh', () => Promise.all([load(), shown?.reload()])),
    ),
    h('form', { role: 'search', onsubmit: search }, input, h('button', {}, 'Show')),
    h('div', { class: 'browser' }, card('All leases', count, list), side),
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
    const { TTL = '0', grantedTTL } = await call('lease/timetolive', { ID: id }, { signal });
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
  /** @type {{keys: Bytes[], isCut: boolean} | undefined} */
  let attached;
  let [problem, keysTime, hasEnded] = ['', 0, false];
  const keyCount = () => attached && `${attached.isCut ? 'more than ' : ''}${plural(attached.keys.length, 'key')}`;

  async function readKeys() {
    try {
      [attached, problem, keysTime] = [await attachedKeys(id, signal), '', Date.now()];
    } catch (thrown) {
      const { code, message } = ApiError.from(thrown);
      [attached, problem] = [undefined, code === Code.denied ? 'You need permission to read all of them.' : message];
    }
    render();
  }

  function render() {
    const keys = attached?.keys ?? [];
    const row = (/** @type {Bytes} */ key) => {
      const href = keysLink(key.slice(0, key.lastIndexOf('/') + 1), key);
      return h('li', {}, h('a', { href }, h('code', {}, escapeKey(key))));
    };
    patch(
      content,
      attached && h('h3', {}, `Attached: ${keyCount()}`),
      keys.length > 0 && h('ul', { class: 'rows' }, pager.of(keys).map(row)),
      pager.footer(keys.length),
      attached && h('footer', { class: 'muted' }, `The keys were read at ${clock(keysTime)}.`),
      problem && empty('The keys are not available', problem),
    );
  }

  async function readTime() {
    const text = await remaining(id, signal);
    patch(time, text);
    const hadEnded = hasEnded;
    hasEnded = text === ENDED;
    if (hasEnded !== hadEnded) await readKeys();
  }

  async function revoke() {
    // Keys may have been attached since the card was opened.
    await readKeys();
    if (signal.aborted) return;
    const text = `This ends the lease ${hexId(id)} and deletes its keys (${keyCount() ?? 'an unknown number'}).`;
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
    const options = { title: 'Revoke this lease?', content: [h('p', {}, text)], action: 'Revoke', isDangerous: true };
    if (!(await showDialog({ ...options, submit }))) return;
    toast(`The lease ${hexId(id)} has ended.`);
    close();
    revoked();
  }

  const close = () => (location.hash = '#/leases');
  void readKeys();
  void repeat(INTERVAL_MS, signal, readTime);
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
    h('header', {}, heading, actions),
    time,
    content,
  );
  return { element, reload: () => Promise.all([readKeys(), readTime()]) };
}
