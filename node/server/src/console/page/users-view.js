// The Users page: the users with their roles, and the roles with their permissions.

import { ApiError, Code, call } from './api.js';
import { h, patch } from './dom.js';
import { clock, plural } from './format.js';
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
  const [state, time] = [h('div'), h('p', { class: 'muted' })];
  const filter = h('input', { type: 'search', placeholder: 'Filter by name', 'aria-label': 'Filter by name' });
  const [users, roles] = [namesCard('Users', 'user', rolesOf, signal), namesCard('Roles', 'role', accessOf, signal)];
  filter.oninput = () => [users, roles].forEach((it) => it.filter(filter.value));

  async function load() {
    try {
      const [userList, roleList, status] = await Promise.all([
        call('auth/user/list', {}, { signal }),
        call('auth/role/list', {}, { signal }),
        call('auth/status', {}, { signal }),
      ]);
      const warning = 'Authentication is disabled, so every client has full access, whatever these roles allow.';
      show(!status.enabled && notice('warn', warning), userList.users, roleList.roles);
    } catch (thrown) {
      const name = session.login?.user;
      if (ApiError.from(thrown).code !== Code.denied || !name) throw thrown;
      const own = await call('auth/user/get', { name }, { signal });
      const note = 'Only the root role may list all users, so this page shows your own user and roles.';
      show(notice('info', note), [name], own.roles);
    }
  }

  /**
   * @param {Child} message
   * @param {string[]} userNames
   * @param {string[]} roleNames
   */
  function show(message, userNames = [], roleNames = []) {
    patch(state, message);
    patch(time, `Read at ${clock(Date.now())}`);
    users.show(userNames);
    roles.show(roleNames);
  }

  const refresh = () =>
    load().catch((error) => {
      patch(state, notice('bad', `The users cannot be read: ${ApiError.from(error).message}.`));
      patch(time);
      [users, roles].forEach((it) => it.clear());
    });
  void refresh();
  const element = h(
    'div',
    { class: 'stack' },
    h('div', { class: 'heading' }, h('h1', {}, 'Users'), time, button('Refresh', refresh)),
    state,
    h('div', { role: 'search' }, filter),
    h('div', { class: 'browser' }, users.element, roles.element),
  );
  return { element };
}

/**
 * Creates a card that lists names, and reads the details of those on the current page.
 * @param {string} title
 * @param {string} noun
 * @param {(name: string, signal: AbortSignal) => Promise<Child>} describe
 * @param {AbortSignal} signal
 */
function namesCard(title, noun, describe, signal) {
  const [count, content] = [h('span', { class: 'muted' }), h('div', {}, empty('Loading…'))];
  const pager = new Pager(render);
  /** @type {string[] | undefined} */
  let names;
  let [wanted, reading] = ['', new AbortController()];

  async function render() {
    if (!names) return;
    reading.abort();
    reading = new AbortController();
    const limit = AbortSignal.any([signal, reading.signal]);
    const matching = names.filter((name) => name.toLowerCase().includes(wanted));
    const row = async (/** @type {string} */ name) => {
      const failed = (/** @type {unknown} */ error) => h('span', { class: 'muted' }, ApiError.from(error).message);
      return h('li', {}, h('strong', {}, name), await describe(name, limit).catch(failed));
    };
    const rows = await Promise.all(pager.of(matching).map(row));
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
      void render();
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
      void render();
    },
  };
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function rolesOf(name, signal) {
  const { roles = [] } = await call('auth/user/get', { name }, { signal });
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
