// Reads the versions of a key. The API has no call for that, so each version is read at the revision before the next.
// Only a deletion must be searched for.

import { ApiError, Code, call } from './api.js';
import { preview } from './bytes.js';
import { contact } from './contact.js';
import { findDeletion } from './deletions.js';

/** @import {Bytes, KeyValue} from './types.js' */
/** @typedef {{revision: bigint, version: bigint, size: number, text: string}} Version A deletion has version 0. */
/** @typedef {'compacted' | 'first' | 'timeout' | undefined} End Why no older version was found. */
/** @typedef {{revision?: bigint, keysOnly?: boolean, signal?: AbortSignal}} ReadOptions */

const VERSIONS_PER_LOAD = 8;

/**
 * Reads `key` at `revision`, or at the current revision if that is 0. Returns `undefined` if the key does not exist.
 * @param {Bytes} key
 * @param {ReadOptions} [options]
 */
export async function readKey(key, options) {
  return (await readReply(key, options)).kvs?.[0];
}

/**
 * Reads `key` as {@link readKey} does, and returns the whole reply.
 * @param {Bytes} key
 * @param {ReadOptions} [options]
 */
export function readReply(key, { revision = 0n, keysOnly = false, signal } = {}) {
  const serializable = contact.isIsolated || revision > 0n;
  const range = { key: btoa(key), revision: String(revision), keys_only: keysOnly, serializable };
  return call('kv/range', range, { signal });
}

/**
 * Returns whether the store still has `revision`. A compaction removes old revisions, and a restore removes all of them.
 * @param {Bytes} key A key that the user may read.
 * @param {bigint} revision
 * @param {AbortSignal} signal
 */
export async function hasRevision(key, revision, signal) {
  try {
    await readReply(key, { revision, keysOnly: true, signal });
    return true;
  } catch (error) {
    if (ApiError.from(error).code === Code.outOfRange) return false;
    throw error;
  }
}

/** The consecutive versions and deletions of a key, back from its current state. */
export class KeyHistory {
  /** @type {Version[]} The newest version is first. */
  versions = [];
  /** @type {End} */
  end;
  /** Whether the key is known to have changed. A key that was put and deleted again looks unchanged to a read. */
  hasChanged = false;

  /**
   * @param {Bytes} key
   * @param {AbortSignal} signal
   */
  constructor(key, signal) {
    this.key = key;
    this.signal = signal;
  }

  /** The revision that the store must still have for all of `versions` to exist, unless any revision will do. */
  get oldestRevision() {
    const [oldest, next] = [this.versions.at(-1), this.versions.at(-2)];
    if (oldest && !oldest.version) return oldest.revision;
    return next && next.revision - 1n;
  }

  clear() {
    [this.versions, this.end] = [[], undefined];
  }

  /**
   * Adds the versions up to `current`. If the key has changed too often to close the gap, the known ones are dropped.
   * @param {KeyValue | null} current Null if the key does not exist.
   */
  async update(current) {
    const known = this.versions;
    const newest = known.at(0);
    const isKnownMissing = !this.hasChanged && (newest ? !newest.version : !!this.end);
    this.hasChanged = false;
    if (current ? BigInt(current.mod_revision) === newest?.revision : isKnownMissing) return;
    // A search replays the key's history, so it waits for "Show older" unless there is a gap or nothing to show.
    const from = newest?.revision ?? (current ? undefined : 1n);
    const { versions, end } = await this.#walk(current ? [describe(current)] : [], newest, from);
    // The search has not seen the deletion yet, so the next update repeats it.
    if (newest && !versions.length) return;
    const isJoined = newest && versions.at(-1) === newest;
    if (!isJoined) this.end = end;
    this.versions = isJoined ? [...versions, ...known.slice(1)] : versions;
    if (this.versions.length > Math.max(known.length, 4 * VERSIONS_PER_LOAD)) {
      this.versions.length = Math.max(known.length, 4 * VERSIONS_PER_LOAD);
      this.end = undefined;
    }
  }

  async loadOlder() {
    Object.assign(this, await this.#walk([...this.versions], undefined, 1n));
  }

  /**
   * Appends older versions to `versions`. It stops once it has appended `known`.
   * @param {Version[]} versions
   * @param {Version | undefined} known
   * @param {bigint | undefined} from The oldest revision to search for a deletion. Without it, there is no search.
   * @returns {Promise<{versions: Version[], end: End}>}
   */
  async #walk(versions, known, from) {
    for (let count = 0; count < VERSIONS_PER_LOAD; count++) {
      const older = await this.#before(versions.at(-1), from);
      if (typeof older !== 'object') return { versions, end: older };
      if (older.revision === known?.revision) return { versions: [...versions, known], end: undefined };
      versions.push(older);
    }
    return { versions, end: undefined };
  }

  /**
   * Returns the change before `next`, or the last change of a missing key.
   * @param {Version | undefined} next
   * @param {bigint | undefined} from
   * @returns {Promise<Version | End>}
   */
  async #before(next, from) {
    if (!next || next.version === 1n) {
      if (from === undefined) return undefined;
      const span = { from, created: next?.revision };
      const { revision, isCompacted, isTimedOut } = await findDeletion(this.key, span, this.signal);
      if (revision) return { revision, version: 0n, size: 0, text: '' };
      if (isTimedOut) return 'timeout';
      return isCompacted ? 'compacted' : 'first';
    }
    try {
      const kv = await readKey(this.key, { revision: next.revision - 1n, signal: this.signal });
      return kv ? describe(kv) : 'first';
    } catch (error) {
      if (ApiError.from(error).code === Code.outOfRange) return 'compacted';
      throw error;
    }
  }
}

/**
 * @param {KeyValue} kv
 * @returns {Version}
 */
function describe(kv) {
  return { revision: BigInt(kv.mod_revision), version: BigInt(kv.version ?? 1), ...preview(kv.value) };
}
