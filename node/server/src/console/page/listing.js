// Reads one page of the keys under a prefix. The cost depends on the size of the page, and not on the number of keys.

import { call } from './api.js';
import { prefixRange } from './bytes.js';
import { contact } from './contact.js';

/** @import {Bytes, KeyValue} from './types.js' */

/**
 * A key, or a group of keys that are equal up to a slash.
 * @typedef {object} Row
 * @property {Bytes} name The key, or the prefix of the group.
 * @property {KeyValue | undefined} kv The key without its value, or `undefined` for a group.
 * @property {bigint} count The number of keys in the row.
 */

/**
 * @typedef {object} Page
 * @property {Row[]} rows
 * @property {Bytes | undefined} next Where the next page starts, if there is one.
 * @property {Bytes} from Where the page starts.
 * @property {bigint} skipped The number of keys before the page.
 * @property {bigint} remaining The number of keys on this page and all later ones.
 * @property {bigint} revision
 */

const ROWS_PER_PAGE = 50;

/**
 * Reads the page that starts at the key `from`. If a reply ends inside a group, the next request skips the rest of that
 * group, so a page takes at most one request per row.
 * @param {{prefix: Bytes, from: Bytes, isGrouped: boolean}} query
 * @param {AbortSignal} signal
 * @param {(start: Page) => void} [progress] Called with the complete rows so far before each further request.
 * @returns {Promise<Page>}
 */
export async function readPage({ prefix, from, isGrouped }, signal, progress) {
  const range = prefixRange(prefix);
  /** @type {(Omit<Row, 'count'> & {remaining: bigint})[]} `remaining` counts the keys in this row and all later ones. */
  const found = [];
  let start = from > range.start ? from : range.start;
  /** @type {string | undefined} All requests read the revision of the first one, so that their counts agree. */
  let revision;
  /** @param {object} fields */
  const read = async (fields) => {
    const request = { ...fields, serializable: contact.isIsolated || !!revision, revision };
    const reply = await call('kv/range', request, { signal });
    revision ??= reply.header.revision;
    return reply;
  };
  const before = { key: btoa(range.start), range_end: btoa(start), count_only: true };
  const skipped = start === range.start ? 0n : BigInt((await read(before)).count ?? 0);
  /** @type {(length: number) => Page} */
  const firstRows = (length) => ({
    rows: found.slice(0, length).map(({ name, kv, remaining }, index) => ({
      name,
      kv,
      count: remaining - (found.at(index + 1)?.remaining ?? 0n),
    })),
    next: found.at(ROWS_PER_PAGE)?.name,
    from,
    skipped,
    remaining: found.at(0)?.remaining ?? 0n,
    revision: BigInt(revision ?? 0),
  });
  while (found.length <= ROWS_PER_PAGE) {
    // The size of the last group is known only once the row after it has been read.
    if (found.length > 1) progress?.(firstRows(found.length - 1));
    const options = { limit: ROWS_PER_PAGE + 1, keys_only: true };
    const reply = await read({ key: btoa(start), range_end: btoa(range.end), ...options });
    reply.kvs?.forEach((kv, index) => {
      const key = atob(kv.key);
      const group = key.slice(0, isGrouped ? key.indexOf('/', prefix.length) + 1 : 0);
      if (group && group === found.at(-1)?.name) return;
      found.push({
        name: group || key,
        kv: group ? undefined : kv,
        remaining: BigInt(reply.count ?? 0) - BigInt(index),
      });
    });
    const last = found.at(-1);
    if (!reply.more || !last) break;
    start = last.kv ? `${last.name}\0` : prefixRange(last.name).end;
  }
  return firstRows(ROWS_PER_PAGE);
}
