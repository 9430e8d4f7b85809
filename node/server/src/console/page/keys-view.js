// The Keys page. The address holds the prefix and the selected key, so the browser's history and bookmarks work.

import { escapeKey, parseKey } from './bytes.js';
import { changeFeed } from './change-feed.js';
import { contact } from './contact.js';
import { h, patch } from './dom.js';
import { drafts } from './drafts.js';
import { Follower } from './follower.js';
import { clock, size } from './format.js';
import { keyDetail } from './key-detail.js';
import { editDraft, findDraft } from './key-dialogs.js';
import { keyList } from './key-list.js';
import { keysLink } from './links.js';
import { covers, writePermissions } from './permissions.js';
import { quotaCard } from './quotas.js';
import { badge, button, icon, notice, toggle } from './widgets.js';

/** @import {Draft} from './drafts.js' */
/** @import {Monitor} from './monitor.js' */
/** @import {Bytes, KeyValue, View, WatchEvent} from './types.js' */

/**
 * @param {Monitor} monitor
 * @param {AbortSignal} signal
 * @returns {View}
 */
export function keysView(monitor, signal) {
  let [prefix, isGrouped, isLive] = ['', true, true];
  /** @type {Bytes | undefined} */
  let key;
  /** @type {ReturnType<typeof keyList> | undefined} */
  let list;
  /** @type {ReturnType<typeof keyDetail> | undefined} */
  let detail;
  const writable = new Follower({ read: writePermissions, render }, signal);
  const isPaused = () => !isLive;
  let { restoreTime } = contact;
  /** The time of the last read while Live is off. */
  let readTime = 0;
  let isEditing = false;
  const quotas = quotaCard(signal);
  const [storage, actions] = [h('p', { class: 'muted' }), h('div', { class: 'actions' })];
  const notices = h('div', { class: 'stack' });
  const [listSignal, feedSignal, detailSignal] = [restartable(signal), restartable(signal), restartable(signal)];
  const [listBox, feedBox, detailBox] = [h('div', { class: 'listing' }), h('div'), h('div')];
  const listMark = h('div');
  const crumbs = h('nav', { class: 'crumbs', 'aria-label': 'Prefix', tabindex: -1 });
  const input = h('input', {
    type: 'search',
    placeholder: 'Prefix, such as /app/',
    'aria-label': 'Prefix',
    spellcheck: 'false',
    autocapitalize: 'off',
  });

  function showList() {
    list = keyList(listBox, { prefix, isGrouped, isPaused }, listSignal());
    listMark.replaceChildren(list.mark);
    list.select(key);
  }

  /**
   * @param {bigint} revision
   * @param {WatchEvent[]} events
   */
  function noteChanges(revision, events) {
    list?.noteChange(revision);
    detail?.noteChanges(events);
  }

  function showFeed() {
    const stopped = feedSignal();
    if (isLive) changeFeed(feedBox, prefix, noteChanges, stopped);
    // The last changes stay visible, so that the user can read them.
    else feedBox.querySelector('header .badge')?.replaceWith(badge({ label: 'Paused', tone: 'plain' }));
  }

  function showDetail() {
    const close = () => {
      /** @type {HTMLElement} */ (listBox.querySelector('[aria-current]') ?? crumbs).focus();
      location.hash = keysLink(prefix);
    };
    const [shown, closed] = [key, detailSignal()];
    detail = undefined;
    if (shown !== undefined) {
      const mayWrite = () => !!writable.value?.some((it) => covers(it, shown));
      const open = (/** @type {KeyValue} */ kv) => edit(() => findDraft(shown, kv, closed));
      detail = keyDetail(shown, { isPaused, mayWrite, edit: open, written, close }, closed);
    }
    detailBox.replaceChildren(...(detail ? [detail.element] : []));
    detail?.focus();
    list?.select(key);
  }

  function render() {
    const create = () => edit(() => findDraft(prefix, undefined, signal));
    patch(
      actions,
      button('Refresh', refresh),
      !!writable.value?.length && button([icon('plus'), 'New key'], create, { class: 'primary' }),
    );
    const paused = !isLive && notice('info', `Live is off, so changes after ${clock(readTime)} may be missing.`);
    patch(notices, paused, [...drafts].map(draftNotice));
    notices.hidden = !notices.hasChildNodes();
    detail?.render();
  }

  /** @param {Draft} draft */
  function draftNotice(draft) {
    const discard = () => {
      drafts.delete(draft);
      render();
    };
    return h(
      'div',
      { class: 'notice warn draft' },
      h(
        'span',
        {},
        `You have an unsaved draft of ${draft.opened ? '' : 'the new key '}`,
        h('code', {}, escapeKey(draft.key)),
      ),
      h(
        'div',
        { class: 'actions' },
        button('Continue', () => edit(async () => draft)),
        button('Discard', discard),
      ),
    );
  }

  /** @param {() => Promise<Draft>} open */
  async function edit(open) {
    if (isEditing) return;
    isEditing = true;
    const selected = key;
    const draft = await open();
    // The user may have moved on while the value was being converted.
    const isSaved = !signal.aborted && key === selected && (await editDraft(draft, signal));
    isEditing = false;
    if (signal.aborted) return;
    render();
    if (!isSaved) return;
    written();
    if (draft.key !== key) location.hash = keysLink(draft.key.startsWith(prefix) ? prefix : '', draft.key);
  }

  function written() {
    void Promise.all([list?.reload(), detail?.update(), quotas.reload()]);
  }

  function refresh() {
    readTime = Date.now();
    void Promise.all([list?.reload(), detail?.reload(), quotas.reload(), writable.reload()]);
  }

  /** @param {SubmitEvent} event */
  function search(event) {
    event.preventDefault();
    if (parseKey(input.value) === prefix) showList();
    else location.hash = keysLink(parseKey(input.value));
  }

  const setGrouped = (/** @type {boolean} */ isOn) => {
    isGrouped = isOn;
    showList();
  };
  const setLive = (/** @type {boolean} */ isOn) => {
    [isLive, readTime] = [isOn, Date.now()];
    showFeed();
    render();
  };
  const toolbar = h(
    'div',
    { class: 'toolbar' },
    h('form', { role: 'search', onsubmit: search }, input, h('button', {}, 'List')),
    toggle('Group by /', isGrouped, setGrouped),
    toggle('Live', isLive, setLive),
  );
  const element = h(
    'div',
    { class: 'stack' },
    h('div', { class: 'heading' }, h('h1', {}, 'Keys'), storage, actions),
    notices,
    toolbar,
    h(
      'div',
      { class: 'browser' },
      h('section', { class: 'card', 'aria-label': 'List of keys' }, h('header', {}, crumbs, listMark), listBox),
      h('div', { class: 'stack side' }, detailBox, quotas.element, feedBox),
    ),
  );
  monitor.subscribe(() => {
    const { dbSizeInUse = 0, dbSizeQuota = 0 } = monitor.cluster?.status ?? {};
    const [used, quota] = [Number(dbSizeInUse), Number(dbSizeQuota)];
    patch(storage, quota > 0 && `The store uses ${size(used)} of its ${size(quota)} quota`);
    if (restoreTime === contact.restoreTime) return;
    restoreTime = contact.restoreTime;
    // The restore has discarded the listed changes, and the watch may wait for a revision of the old data.
    feedBox.replaceChildren();
    showFeed();
    refresh();
  }, signal);
  render();

  return {
    element,
    navigate(parameters) {
      const previous = { prefix, key };
      prefix = parseKey(parameters.get('prefix') ?? '');
      key = parseKey(parameters.get('key') ?? '') || undefined;
      if (!list || prefix !== previous.prefix) {
        // The link that was followed is about to disappear.
        if (document.activeElement?.closest('.listing, .crumbs')) crumbs.focus();
        input.value = escapeKey(prefix);
        patch(crumbs, breadcrumbs(prefix));
        quotas.narrow(prefix);
        feedBox.replaceChildren();
        showList();
        showFeed();
      }
      if (key !== previous.key) showDetail();
    },
  };
}

/**
 * Returns a link to each part of `prefix` that ends with a slash.
 * @param {Bytes} prefix
 */
function breadcrumbs(prefix) {
  let path = '';
  const parts = (prefix.match(/[^/]*\/|[^/]+/g) ?? []).map((part) =>
    h('a', { href: keysLink((path += part)) }, h('code', {}, escapeKey(part))),
  );
  return [h('a', { href: keysLink('') }, 'All keys'), ...parts];
}

/**
 * Returns a function that aborts the signal that it returned last, and returns a new one. `parent` aborts all of them.
 * @param {AbortSignal} parent
 */
function restartable(parent) {
  let controller = new AbortController();
  return () => {
    controller.abort();
    controller = new AbortController();
    return AbortSignal.any([parent, controller.signal]);
  };
}
