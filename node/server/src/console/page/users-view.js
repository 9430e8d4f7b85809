// The Users page: the users with their roles, and the roles with their permissions.

import { ApiError, Code, call, home } from './api.js';
import { contact } from './contact.js';
import { h, patch } from './dom.js';
import { Follower } from './follower.js';
import { plural } from './format.js';
import { Pager } from './pager.js';
import { describeRange } from './permissions.js';
import { session } from './session.js';
import { badge, button, card, empty, notice } from './widgets.js';

/** @import {Child} from './dom.js' */
/** @import {Monitor} from './monitor.js' */
/** @import {View} from './types.js' */

const ACCESS = { READ: 'Read', WRITE: 'Write', READWRITE: 'Read and write' };
const PERMISSIONS_MAX = 100;

/**
 * @param {Monitor} _monitor
 * @param {AbortSignal} signal
 * @returns {View}
 */
export function usersView(_monitor, signal) {
  const state = h('div', { class: 'stack' });
  const follower = new Follower({ read, render }, signal);
  const refresh = () => follower.reload();
  const filter = h('input', { type: 'search', placeholder: 'Filter by name', 'aria-label': 'Filter by name' });
  const users = namesCard('Users', 'user', { describe: rolesOf, failed: refresh }, signal);
  const roles = namesCard('Roles', 'role', { describe: accessOf, failed: refresh }, signal);
  filter.oninput = () => [users, roles].forEach((it) => it.filter(filter.value));

  /** @param {AbortSignal} cancelled */
  async function read(cancelled) {
    contact.requireLeader();
    const names = await readNames(cancelled);
    await Promise.all([users.show(names.users ?? []), roles.show(names.roles ?? [])]);
    return names;
  }

  function render() {
    const { value, error } = follower;
    patch(
      state,
      error && notice('bad', `The users cannot be read: ${error.message}.`),
      value?.isOpen &&
        notice('warn', 'Authentication is disabled, so every client has full access, whatever these roles allow.'),
      value?.isOwn &&
        notice('info', 'Only the root role may list all users, so this page shows your own user and roles.'),
    );
    if (!value) [users, roles].forEach((it) => it.clear());
  }

  const element = h(
    'div',
    { class: 'stack' },
    h('div', { class: 'heading' }, h('h1', {}, 'Users'), follower.mark, button('Refresh', refresh)),
    state,
    h('div', { role: 'search' }, filter),
    h('div', { class: 'browser' }, users.element, roles.element),
  );
  return { element };
}

/**
 * Reads the names of all users and roles, or only the user's own if the user may not list them.
 * @param {AbortSignal} signal
 * @returns {Promise<{users?: string[], roles?: string[], isOpen?: boolean, isOwn?: boolean}>}
 */
async function readNames(signal) {
  try {
    const { users } = await call('auth/user/list', {}, { signal });
    const { roles } = await call('auth/role/list', {}, { signal });
    const { enabled } = await call('auth/status', {}, { signal });
    return { users, roles, isOpen: !enabled };
  } catch (thrown) {
    const name = session.login?.user;
    if (ApiError.from(thrown).code !== Code.denied || !name) throw thrown;
    const { roles } = await call('auth/user/get', { name }, { signal });
    return { users: [name], roles, isOwn: true };
  }
}

/**
 * Creates a card that lists names, and reads the details of those on the current page.
 * @param {string} title
 * @param {string} noun
 * @param {object} options
 * @param {(name: string, signal: AbortSignal) => Promise<Child>} options.describe
 * @param {() => unknown} options.failed Called if another page or another filter cannot be shown.
 * @param {AbortSignal} signal
 */
function namesCard(title, noun, { describe, failed }, signal) {
  const [count, content] = [h('span', { class: 'muted' }), h('div', {}, empty('Loading…'))];
  const update = () => render().catch(failed);
  const pager = new Pager(update);
  /** @type {string[] | undefined} */
  let names;
  let [wanted, reading] = ['', new AbortController()];

  async function render() {
    if (!names) return;
    contact.requireLeader();
    reading.abort();
    reading = new AbortController();
    const limit = AbortSignal.any([signal, reading.signal]);
    const matching = names.filter((name) => name.toLowerCase().includes(wanted));
    const row = async (/** @type {string} */ name) => h('li', {}, h('strong', {}, name), await describe(name, limit));
    const rows = await Promise.all(pager.of(matching).map(row)).catch((error) =>
      limit.aborted ? [] : Promise.reject(error),
    );
    if (limit.aborted) return;
    patch(count, plural(names.length, noun));
    const nothing = () => empty(wanted ? `No ${noun} matches the filter` : `There are no ${noun}s`);
    patch(content, rows.length ? h('ul', { class: 'names' }, rows) : nothing(), pager.footer(matching.length));
  }

  return {
    element: card(title, count, content),
    /** @param {string[]} all */
    show(all) {
      names = all;
      return render();
    },
    clear() {
      names = undefined;
      reading.abort();
      patch(count);
      patch(content, empty('Not available'));
    },
    /** @param {string} text */
    filter(text) {
      wanted = text.trim().toLowerCase();
      void update();
    },
  };
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function rolesOf(name, signal) {
  // The user may just have been deleted. With `base`, that error does not end the login.
  const { roles = [] } = await call('auth/user/get', { name }, { base: home.base, signal });
  const badges = roles.map((label) => badge({ label, tone: label === 'root' ? 'warn' : 'accent' }));
  return roles.length ? h('div', { class: 'badges' }, badges) : h('span', { class: 'muted' }, 'No roles');
}

/**
 * @param {string} role
 * @param {AbortSignal} signal
 */
async function accessOf(role, signal) {
  if (role === 'root') return h('span', {}, 'Full access, including users and members');
  const { perm = [] } = await call('auth/role/get', { role }, { signal });
  if (!perm.length) return h('span', { class: 'muted' }, 'No permissions');
  const items = perm
    .slice(0, PERMISSIONS_MAX)
    .map((it) => h('li', {}, `${ACCESS[it.permType ?? 'READ']} `, describeRange(it, '')));
  const rest = perm.length - items.length;
  const more = `${plural(rest, 'further permission')}: run "quoratectl role get" to see all`;
  return h('ul', {}, items, rest > 0 && h('li', { class: 'muted' }, more));
}
