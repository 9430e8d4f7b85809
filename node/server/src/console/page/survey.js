// Collects the members' replies, and has the server run the checks of `quoratectl doctor` on them. This file decides
// nothing: the findings come from the server's copy of those checks.

import { ApiError, Code, ROOT, call, request } from './api.js';
import { sleep } from './async.js';
import { hexId } from './format.js';
import { parseMetrics } from './metrics.js';
import { session } from './session.js';

/** @import {Target} from './summary.js' */
/** @import {ListedMember, Status} from './types.js' */

/**
 * @typedef {{subject: string, kind: string, problem: string, advice: string}} Finding
 * @typedef {{findings: Finding[], unchecked: Finding[], notes: string[], incomplete: boolean}} Diagnosis
 */

const TIMEOUT_MS = 5000;
/** The number of status calls that measure a member's response time. */
const TIMED_CALLS = 3;
/** How long a member may take to apply the entries that other members had already committed. */
const CATCH_UP_MS = 2000;
/** A member dials a peer that has just started within this time. */
const REDIAL_MS = 600;
/** Matches the bulk of the metrics, which no check reads. */
const UNUSED_METRICS = /^(#|grpc_|(?!etcd_disk_)\w+_bucket\{).*\n/gm;

/** The logins that may not list flags. They are not tried again, because each denial adds a line to the audit log. */
const deniedLogins = new WeakSet();

/**
 * Checks the cluster.
 * @param {ListedMember[]} members
 * @param {Target[]} targets The routes to the members.
 * @param {AbortSignal} signal
 * @returns {Promise<Diagnosis>}
 */
export async function diagnose(members, targets, signal) {
  const visits = members.map((member) => {
    const target = targets.find((it) => (it.process ? it.name === member.name : it.id === member.ID));
    return new Visit(member, target, signal);
  });
  await Promise.all(visits.map((visit) => visit.begin()));
  const committed = visits.map((it) => BigInt(it.status?.raftIndex ?? 0)).reduce((a, b) => (a > b ? a : b), 0n);
  const body = JSON.stringify(await Promise.all(visits.map((visit) => visit.finish(committed))));
  const headers = session.login ? { authorization: session.login.token } : undefined;
  const limit = AbortSignal.any([signal, AbortSignal.timeout(3 * TIMEOUT_MS)]);
  return (await request(`${ROOT}/console/doctor`, { method: 'POST', headers, body, signal: limit })).json();
}

/** The requests to one member. */
class Visit {
  /** @type {Status | undefined} */
  status;
  /** @type {string | undefined} The URL at which the member has responded. */
  #base;
  /** @type {{error: string, took_ms?: number, clock?: number[], metrics?: string}} */
  #found = { error: 'no client URL that this page may call' };

  /**
   * @param {ListedMember} member
   * @param {Target | undefined} target
   * @param {AbortSignal} signal
   */
  constructor(member, target, signal) {
    this.member = member;
    this.target = target;
    this.signal = signal;
  }

  /** Finds the member, and reads its metrics and its status. */
  async begin() {
    const { bases = [], isRemote, process } = this.target ?? {};
    for (const base of process && process.state !== 'running' ? [] : bases) {
      try {
        // The token goes to another origin only if the server there has shown this member's ID.
        await this.#readMetrics(base).catch((error) => (isRemote ? Promise.reject(error) : undefined));
        this.#base = base;
        this.status = await this.#readStatus();
        return;
      } catch (thrown) {
        const error = ApiError.from(thrown);
        this.#found.error = error.needsLogin ? 'log in again' : error.message;
      }
    }
  }

  /**
   * Makes the remaining requests, and returns all replies in the form of `Visit` in doctor/survey.rs.
   * @param {bigint} committed The highest commit index that any member has reported.
   */
  async finish(committed) {
    const later = await this.#measure(committed).catch(() => undefined);
    const [setup, version, migration, health, flags] = await Promise.all([
      this.#readSetup(),
      this.#page('version'),
      this.#page('migration'),
      this.status?.leader ? undefined : this.#page('health?exclude=NOSPACE'),
      this.#readFlags(),
    ]);
    const { ID: id, name = '', clientURLs = [], isLearner = false } = this.member;
    const member = { id, name, client_urls: clientURLs, is_learner: isLearner, process: this.target?.process?.state };
    const statuses = { status: JSON.stringify(this.status), later_status: JSON.stringify(later) };
    return { ...member, ...statuses, ...this.#found, ...flags, setup, version, migration, health };
  }

  /**
   * Measures the response time, and returns the status after the member has caught up or has run out of time.
   * @param {bigint} committed
   */
  async #measure(committed) {
    let latest = this.status;
    for (let count = 0; latest && count < TIMED_CALLS; count++) {
      const asked = performance.now();
      latest = await this.#readStatus();
      this.#found.took_ms = Math.min(this.#found.took_ms ?? Infinity, Math.round(performance.now() - asked));
    }
    const deadline = performance.now() + CATCH_UP_MS;
    while (latest && BigInt(latest.raftAppliedIndex ?? 0) < committed && performance.now() < deadline) {
      await sleep(200, this.signal);
      latest = await this.#readStatus();
    }
    return latest;
  }

  #readStatus() {
    return call('maintenance/status', {}, { base: this.#base, timeout: TIMEOUT_MS, signal: this.signal });
  }

  /** @param {string} base */
  async #readMetrics(base) {
    const asked = Date.now();
    const response = await request(`${base}/metrics`, { signal: this.#limit() });
    const [received, date] = [Date.now(), Date.parse(response.headers.get('date') ?? '')];
    const text = await response.text();
    if (parseMetrics(text).id !== hexId(this.member.ID)) throw new ApiError(0, 'another server answers at this URL');
    this.#found.metrics = text.replace(UNUSED_METRICS, '');
    // The header has whole seconds.
    if (date) this.#found.clock = [(date - received) / 1000, (date - asked) / 1000 + 1];
  }

  async #readFlags() {
    const login = session.login;
    if (!this.status) return {};
    if (login && deniedLogins.has(login)) return { flags_error: [Code.denied, ''] };
    try {
      const reply = await call('quorate/flags', {}, { base: this.#base, timeout: TIMEOUT_MS, signal: this.signal });
      return { flags: JSON.stringify(reply) };
    } catch (thrown) {
      const { code, message } = ApiError.from(thrown);
      if (login && code === Code.denied) deniedLogins.add(login);
      return { flags_error: [code, message] };
    }
  }

  async #readSetup() {
    const setup = await this.#page('setup');
    return setup?.includes('"failure"') ? sleep(REDIAL_MS, this.signal).then(() => this.#page('setup')) : setup;
  }

  /**
   * Returns the text of a page, or `undefined`. A failed health check explains itself in a page with status 503.
   * @param {string} path
   */
  async #page(path) {
    if (!this.#base) return undefined;
    return fetch(`${this.#base}/${path}`, { cache: 'no-store', redirect: 'error', signal: this.#limit() })
      .then((response) => ([200, 503].includes(response.status) ? response.text() : undefined))
      .catch(() => undefined);
  }

  #limit() {
    return AbortSignal.any([this.signal, AbortSignal.timeout(TIMEOUT_MS)]);
  }
}
