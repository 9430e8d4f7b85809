// Decides whether the data of the home member is current, and notices the events that outdate a whole page.

import { ApiError, Code, call, home } from './api.js';

/** @import {Target} from './summary.js' */
/** @import {Cluster, Status} from './types.js' */

/**
 * Why the page may be out of date. Either calls to the home member fail with `failure`, or it answers from its own
 * state because of `isolation`.
 * @typedef {{failure: string, isolation?: undefined} | {isolation: string, failure?: undefined}} Doubt
 */

const TIMEOUT_MS = 3000;
/** The data counts as current for this long after a confirmation, so that one failed call does not mark the page. */
const CONFIRMED_MS = 4000;

class Contact {
  /** @type {Doubt | undefined} */
  doubt;
  /** @type {number | undefined} When the page last noticed a restore. */
  restoreTime;
  #confirmedTime = Date.now();
  /** @type {ApiError | undefined} Why the last confirmation failed. */
  #error;
  #isConfirming = false;
  /** @type {{cluster?: string, revision: bigint, auth: string} | undefined} The last confirmed state. */
  #state;
  /** @type {number | undefined} */
  #restoredRevision;

  /** Whether reads are serializable. They are only while the page says that it shows one member's view. */
  get isIsolated() {
    return !!this.doubt?.isolation;
  }

  /** A text that changes whenever users, roles or permissions may have changed. */
  get accessVersion() {
    return `${this.#state?.auth} ${this.restoreTime}`;
  }

  /** Throws unless the home member can answer a call that needs the leader. Such a call would otherwise hang. */
  requireLeader() {
    if (this.isIsolated) throw new ApiError(Code.unavailable, 'the member is not in contact with a leader');
  }

  /**
   * Makes a linearizable read. A member's status is not enough, because a member can name a leader and still be behind.
   * Every user may call `auth/status`, and the call leaves no audit record.
   */
  async confirm() {
    if (this.#isConfirming) return;
    this.#isConfirming = true;
    try {
      const options = { base: home.base, timeout: TIMEOUT_MS, signal: home.switched.signal };
      const { header, enabled, authRevision } = await call('auth/status', {}, options);
      const [cluster, revision] = [header.cluster_id, BigInt(header.revision ?? 0)];
      // An offline restore can create a new cluster, or lower the revision.
      if (this.#state && (cluster !== this.#state.cluster || revision < this.#state.revision)) {
        [this.restoreTime, this.#restoredRevision] = [Date.now(), undefined];
      }
      this.#state = { cluster, revision, auth: `${enabled} ${authRevision}` };
      [this.#confirmedTime, this.#error] = [Date.now(), undefined];
    } catch (thrown) {
      this.#error = ApiError.from(thrown);
    } finally {
      this.#isConfirming = false;
    }
  }

  /**
   * Takes the results of a round of polling.
   * @param {Target[]} targets
   * @param {Cluster | undefined} cluster
   * @param {string} failure Why the list of members could not be read.
   */
  update(targets, cluster, failure) {
    const status = targets.find(({ bases }) => bases[0] === home.base)?.probe.status;
    this.doubt = failure ? { failure } : this.#findDoubt(status, cluster);
    const revisions = targets.flatMap(({ probe }) => probe.reading?.restoredRevision ?? []);
    if (!revisions.length) return;
    const known = this.#restoredRevision;
    this.#restoredRevision = Math.max(known ?? 0, ...revisions);
    if (known !== undefined && this.#restoredRevision > known) this.restoreTime = Date.now();
  }

  /**
   * @param {Status | undefined} status The status of the home member.
   * @param {Cluster | undefined} cluster
   * @returns {Doubt | undefined}
   */
  #findDoubt(status, cluster) {
    if (status?.isLearner) return { isolation: 'The member that serves this page is a learner' };
    if (status && !status.leader) {
      const isCutOff = !!cluster?.leader;
      return { isolation: isCutOff ? 'The member that serves this page has lost the leader' : 'No leader is known' };
    }
    if (Date.now() - this.#confirmedTime < CONFIRMED_MS) return undefined;
    if (this.#error && this.#error.code !== Code.deadline) return { failure: this.#error.message };
    return { isolation: 'The member that serves this page cannot confirm that its data is current' };
  }
}

export const contact = new Contact();
