// Reads the versions of a key. The API has no call for that, so each version is read at the revision before the next.

import { ApiError, Code, call } from './api.js';
import { preview } from './bytes.js';

/** @import {Bytes, KeyValue} from './types.js' */
/** @typedef {{revision: bigint, version: bigint, size: number, text: string}} Version */

const VERSIONS_PER_LOAD = 8;

/**
 * Reads `key` at `revision`, or at the current revision if that is 0. Returns `undefined` if the key does not exist.
 * @param {Bytes} key
 * @param {{revision?: bigint, keysOnly?: boolean, signal?: AbortSignal}} options
 */
export async function readKey(key, { revision = 0n, keysOnly = false, signal } = {}) {
  const range = { key: btoa(key), revision: String(revision), keys_only: keysOnly, serializable: true };
  return (await call('kv/range', range, { signal })).kvs?.[0];
}

/** The consecutive versions of a key, back from the current one. */
export class KeyHistory {
  /** @type {Version[]} The newest version is first. */
  versions = [];
  /** Whether the version before the last of `versions` has been compacted. */
  isCompacted = false;

  /**
   * @param {Bytes} key
   * @param {AbortSignal} signal
   */
  constructor(key, signal) {
    this.key = key;
    this.signal = signal;
  }

  /** Whether {@link loadOlder} may find more versions. */
  get hasOlder() {
    return !this.isCompacted && (this.versions.at(-1)?.version ?? 1n) > 1n;
  }

  /**
   * Adds the versions up to `current`. If the key has changed too often to close the gap, the known ones are dropped.
   * @param {KeyValue} current
   */
  async update(current) {
    const known = this.versions;
    const { versions, isCompacted } = await this.#walk([describe(current)], known.at(0));
    const isJoined = versions.at(-1) === known.at(0);
    if (!isJoined) this.isCompacted = isCompacted;
    this.versions = isJoined ? [...versions, ...known.slice(1)] : versions;
    if (this.versions.length > Math.max(known.length, 4 * VERSIONS_PER_LOAD)) {
      this.versions.length = Math.max(known.length, 4 * VERSIONS_PER_LOAD);
      this.isCompacted = false;
    }
  }

  async loadOlder() {
    Object.assign(this, await this.#walk([...this.versions], undefined));
  }

  /**
   * Appends older versions to `versions`. It stops once it has appended `known`.
   * @param {Version[]} versions
   * @param {Version | undefined} known
   */
  async #walk(versions, known) {
    for (let count = 0; count < VERSIONS_PER_LOAD; count++) {
      const { revision, version } = versions[versions.length - 1];
      if (version === 1n) break;
      try {
        const kv = await readKey(this.key, { revision: revision - 1n, signal: this.signal });
        if (!kv) break;
        if (BigInt(kv.mod_revision) === known?.revision) return { versions: [...versions, known], isCompacted: false };
        versions.push(describe(kv));
      } catch (error) {
        if (ApiError.from(error).code === Code.outOfRange) return { versions, isCompacted: true };
        throw error;
      }
    }
    return { versions, isCompacted: false };
  }
}

/**
 * @param {KeyValue} kv
 * @returns {Version}
 */
function describe(kv) {
  return { revision: BigInt(kv.mod_revision), version: BigInt(kv.version ?? 1), ...preview(kv.value) };
}
