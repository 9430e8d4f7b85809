// Builds the addresses of the Keys page.

import { escapeKey } from './bytes.js';

/** @import {Bytes} from './types.js' */

/**
 * Returns the address that lists `prefix`, and that shows `key` if one is given.
 * @param {Bytes} prefix
 * @param {Bytes} [key]
 */
export function keysLink(prefix, key) {
  const parameters = new URLSearchParams();
  if (prefix) parameters.set('prefix', escapeKey(prefix));
  if (key) parameters.set('key', escapeKey(key));
  return `#/keys${parameters.size ? '?' : ''}${String(parameters).replaceAll('%2F', '/')}`;
}
