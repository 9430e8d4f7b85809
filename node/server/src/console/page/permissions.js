// Reads and describes the user's permissions. The members enforce them, and the page only avoids useless offers.

import { ApiError, Code, call } from './api.js';
import { escapeKey, prefixRange } from './bytes.js';
import { h } from './dom.js';
import { keysLink } from './links.js';
import { session } from './session.js';

/** @import {Bytes, Permission} from './types.js' */

/** @type {Permission} */
const EVERYTHING = { permType: 'READWRITE', key: btoa('\0'), range_end: btoa('\0') };

/** @param {AbortSignal} signal */
async function ownPermissions(signal) {
  const { roles = [] } = await call('auth/user/get', { name: session.login?.user }, { signal });
  if (roles.includes('root')) return [EVERYTHING];
  const replies = await Promise.all(roles.map((role) => call('auth/role/get', { role }, { signal })));
  return replies.flatMap(({ perm = [] }) => perm);
}

/**
 * Returns the permissions of the user's roles that allow reading.
 * @param {AbortSignal} signal
 */
export async function readPermissions(signal) {
  return (await ownPermissions(signal)).filter(({ permType }) => permType !== 'WRITE');
}

/**
 * Returns the user's permissions that allow writing.
 * @param {AbortSignal} signal
 */
export async function writePermissions(signal) {
  if (!session.login || !(await isAuthEnabled(signal))) return [EVERYTHING];
  return (await ownPermissions(signal)).filter(({ permType }) => !!permType);
}

/** @param {AbortSignal} signal */
async function isAuthEnabled(signal) {
  try {
    return !!(await call('auth/status', {}, { signal })).enabled;
  } catch (error) {
    if (ApiError.from(error).code === Code.denied) return true;
    throw error;
  }
}

/**
 * @param {Permission} permission
 * @param {Bytes} key
 */
export function covers({ key: first = '', range_end = '' }, key) {
  const [start, end] = [atob(first), atob(range_end)];
  return end ? key >= start && (end === '\0' || key < end) : key === start;
}

/**
 * @param {Permission[]} permissions
 * @param {Bytes} prefix The prefix that is being listed.
 */
export function describePermissions(permissions, prefix) {
  if (!permissions.length) return [h('p', {}, 'Your roles do not allow you to read any keys.')];
  const items = permissions.slice(0, 50).map((permission) => h('li', {}, describeRange(permission, prefix)));
  return [h('p', {}, 'Your roles allow you to read:'), h('ul', {}, items)];
}

/**
 * Describes the keys that a permission covers, as in "the prefix /app/".
 * @param {Permission} permission
 * @param {Bytes} prefix The prefix to list beside a single key.
 */
export function describeRange({ key = '', range_end = '' }, prefix) {
  const [start, end] = [atob(key), atob(range_end)];
  const name = h('code', {}, escapeKey(start));
  if (!end) return ['the key ', h('a', { href: keysLink(prefix, start) }, name)];
  if (start <= '\0' && end === '\0') return [h('a', { href: keysLink('') }, 'all keys')];
  if (end === prefixRange(start).end) return ['the prefix ', h('a', { href: keysLink(start) }, name)];
  return ['the keys from ', name, ...(end === '\0' ? [] : [' up to ', h('code', {}, escapeKey(end))])];
}
