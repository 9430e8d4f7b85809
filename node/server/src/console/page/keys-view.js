// The Keys page. The address holds the prefix and the selected key, so the browser's history and bookmarks work.

import { escapeKey, parseKey } from './bytes.js';
import { changeFeed } from './change-feed.js';
import { h, patch } from './dom.js';
import { keyDetail } from './key-detail.js';
import { editKey } from './key-dialogs.js';
import { keyList } from './key-list.js';
import { keysLink } from './links.js';
import { badge, button, icon, toggle } from './widgets.js';

/** @import {Monitor} from './monitor.js' */
/** @import {Bytes, View} from './types.js' */

/**
 * @param {Monitor} _monitor
 * @param {AbortSignal} signal
 * @returns {View}
 */
export function keysView(_monitor, signal) {
  let [prefix, isGrouped, isLive] = ['', true, true];
  /** @type {Bytes | undefined} */
  let key;
  /** @type {ReturnType<typeof keyList> | undefined} */
  let list;
  const [listSignal, feedSignal, detailSignal] = [restartable(signal), restartable(signal), restartable(signal)];
  const [listBox, feedBox, detailBox] = [h('div', { class: 'listing' }), h('div'), h('div')];
  const crumbs = h('nav', { class: 'crumbs', 'aria-label': 'Prefix', tabindex: -1 });
  const input = h('input', {
    type: 'search',
    placeholder: 'Prefix, such as /app/',
    'aria-label': 'Prefix',
    spellcheck: 'false',
    autocapitalize: 'off',
  });

  function showList() {
    list = keyList(listBox, prefix, isGrouped, listSignal());
    list.select(key);
  }

  function showFeed() {
    const stopped = feedSignal();
    if (isLive) changeFeed(feedBox, prefix, (revision) => list?.noteChange(revision), stopped);
    // The last changes stay visible, so that the user can read them.
    else feedBox.querySelector('header .badge')?.replaceWith(badge({ label: 'Paused', tone: 'plain' }));
  }

  function showDetail() {
    const close = () => {
      /** @type {HTMLElement} */ (listBox.querySelector('[aria-current]') ?? crumbs).focus();
      location.hash = keysLink(prefix);
    };
    const [page, closed] = [{ isLive: () => isLive, written: () => list?.reload(), close }, detailSignal()];
    const detail = key === undefined ? undefined : keyDetail(key, page, closed);
    detailBox.replaceChildren(...(detail ? [detail.element] : []));
    detail?.focus();
    list?.select(key);
  }

  async function create() {
    const written = await editKey(prefix);
    if (written === undefined) return;
    void list?.reload();
    location.hash = keysLink(written.startsWith(prefix) ? prefix : '', written);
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
    isLive = isOn;
    showFeed();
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
    h(
      'div',
      { class: 'heading' },
      h('h1', {}, 'Keys'),
      button([icon('plus'), 'New key'], create, { class: 'primary' }),
    ),
    toolbar,
    h(
      'div',
      { class: 'browser' },
      h('section', { class: 'card', 'aria-label': 'List of keys' }, h('header', {}, crumbs), listBox),
      h('div', { class: 'stack side' }, detailBox, feedBox),
    ),
  );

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
