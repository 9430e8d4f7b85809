// Sends writes, and describes their failures without claiming more than the page knows.

import { ApiError, call } from './api.js';

/** @import {Bytes, KeyValue} from './types.js' */

/** Sends the attempts at one write. It remembers whether any of them had an unknown outcome. */
export class Writer {
  mayHaveWritten = false;

  /**
   * Makes one attempt. If it fails, the error's message has the outcome of all attempts so far.
   * @template Reply
   * @param {() => Promise<Reply>} send
   */
  async attempt(send) {
    const before = this.mayHaveWritten;
    // The user may reopen the draft while the call is still running.
    this.mayHaveWritten = true;
    try {
      const reply = await send();
      this.mayHaveWritten = before;
      return reply;
    } catch (thrown) {
      const error = ApiError.from(thrown);
      this.mayHaveWritten = before || error.isIndefinite;
      let outcome = 'Nothing was written';
      if (error.isIndefinite) outcome = 'The write may or may not have been applied';
      else if (before) outcome = 'An earlier attempt may have been applied, but this one was refused';
      throw new Error(`${outcome}: ${explain(error)}.`, { cause: thrown });
    }
  }

  /**
   * Runs `operation` if `key` still has the version `expected`. Otherwise it returns the key's `current` version.
   * @param {Bytes} key
   * @param {KeyValue | undefined} expected `undefined` requires that the key does not exist.
   * @param {object} operation
   */
  async ifUnchanged(key, expected, operation) {
    const compare = [{ key: btoa(key), target: 'MOD', result: 'EQUAL', mod_revision: expected?.mod_revision ?? '0' }];
    const txn = { compare, success: [operation], failure: [{ request_range: { key: btoa(key) } }] };
    const { succeeded, header, responses } = await this.attempt(() => call('kv/txn', txn));
    return { succeeded, revision: header.revision, current: responses?.[0].response_range?.kvs?.[0] };
  }
}

/**
 * Returns the reason for a failed call that has carried a value.
 * @param {ApiError} error
 */
export function explain({ message }) {
  const isTooLarge = /^request is too large|message larger than max|^the request is larger than/.test(message);
  return isTooLarge
    ? 'the value is too large. The members limit it with --max-request-bytes, by default to about 1.5 MB'
    : message;
}
