// Finds the members, polls them, and publishes the state of the cluster to the views.

import { ApiError, ROOT, call, home, request } from './api.js';
import { repeat, sleep } from './async.js';
import { contact } from './contact.js';
import { hexId } from './format.js';
import { Journal } from './journal.js';
import { addRates, noHistograms } from './metrics.js';
import { Probe } from './probe.js';
import { session } from './session.js';
import { summarize } from './summary.js';

/** @import {Histograms} from './metrics.js' */
/** @import {Target} from './summary.js' */
/** @import {Cluster, Config, Process} from './types.js' */

/** The time that the charts cover. */
export const CHART_MS = 120_000;
const METRICS_INTERVAL_MS = 1900;
/** A round waits this long for a slow member. A later reply is shown in the next round. */
const ROUND_MS = 400;

/** Fires `update` after each round of polling. */
export class Monitor extends EventTarget {
  /** @type {Cluster | undefined} Undefined until the members are known. */
  cluster;
  /** @type {number | undefined} */
  keyCount;
  /** @type {{time: number, rates: Histograms | undefined}[]} The sums over all members that reported metrics. */
  points = [];
  journal = new Journal();
  /** @type {Target[]} */
  #targets = [];
  /** Why the list of members could not be read. */
  #problem = '';
  #isListing = false;
  #metricsTime = 0;

  /** @param {Config} config */
  constructor(config) {
    super();
    this.config = config;
  }

  /** The members, with the URLs at which the page may call them. */
  get targets() {
    return this.#targets;
  }

  /** Starts polling. Resolves after the first round, when the home member is known. */
  async start() {
    const interval = this.config.playground ? 400 : 1000;
    await this.#round();
    void sleep(interval).then(() => repeat(interval, undefined, () => this.#round()));
  }

  /**
   * Calls `render` now and after each round, until `signal` fires.
   * @param {() => void} render
   * @param {AbortSignal} [signal]
   */
  subscribe(render, signal) {
    this.addEventListener('update', render, { signal });
    render();
  }

  async #round() {
    const [listed, confirmed] = [this.#list(), contact.confirm()];
    await (this.#targets.length ? Promise.race([listed, sleep(ROUND_MS)]) : listed);
    const wantsMetrics = Date.now() - this.#metricsTime >= METRICS_INTERVAL_MS;
    if (wantsMetrics) this.#metricsTime = Date.now();
    const polls = this.#targets.map(({ id, bases, isRemote, probe, process }) => {
      const isSilent = !bases.length || (process && process.state !== 'running');
      return isSilent ? probe.clear() : probe.poll(bases, wantsMetrics, isRemote ? id : undefined);
    });
    await Promise.race([Promise.all([...polls, confirmed]), sleep(this.cluster ? ROUND_MS : 3 * ROUND_MS)]);
    if (wantsMetrics) this.#addPoint();
    if (this.#targets.length) {
      this.cluster = summarize(this.#targets);
      this.journal.record(this.cluster, Date.now());
      if (this.config.playground) this.#chooseHome(this.cluster);
      const newest = this.#targets.find(({ probe }) => probe.status === this.cluster?.status);
      this.keyCount = newest?.probe.reading?.keys;
    }
    contact.update(this.#targets, this.cluster, this.#problem);
    this.dispatchEvent(new Event('update'));
  }

  /** Updates the list of members. After a failure, the previous list stays in use. */
  async #list() {
    if (this.#isListing) return;
    this.#isListing = true;
    try {
      this.#targets = await (this.config.playground ? this.#listProcesses() : this.#listMembers());
      this.#problem = '';
    } catch (thrown) {
      const error = ApiError.from(thrown);
      this.#problem = error.needsLogin ? '' : error.message;
    } finally {
      this.#isListing = false;
    }
  }

  /** @returns {Promise<Target[]>} */
  async #listMembers() {
    const login = session.login;
    const { header, members = [] } = await call('cluster/member/list', {}, { timeout: 3000 });
    session.report(login, true);
    const targets = members.map(({ ID: id, name, clientURLs = [], isLearner = false }) => {
      const isRemote = id !== header.member_id;
      const origins = clientURLs.flatMap((url) => (URL.canParse(url) ? new URL(url).origin : []));
      const bases = isRemote ? origins.filter((origin) => this.config.origins.includes(origin)) : [ROOT];
      const probe = this.#targets.find((it) => it.id === id && it.isRemote === isRemote)?.probe ?? new Probe();
      return { id, name: name || hexId(id), url: clientURLs[0] ?? '', isLearner, bases, isRemote, probe };
    });
    return targets.sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
  }

  /** @returns {Promise<Target[]>} */
  async #listProcesses() {
    const response = await request(`${ROOT}/playground`, { signal: AbortSignal.timeout(3000) });
    const { members } = /** @type {{members: Process[]}} */ (await response.json());
    return members.map((process) => {
      const { name, client_url: url } = process;
      const id = this.cluster?.members.find((it) => it.name === name)?.id ?? '';
      const known = this.#targets.find((it) => it.name === name);
      const probe = known?.probe ?? new Probe();
      const isStarting = known?.process?.pid !== process.pid || (known.isStarting && !probe.status);
      return { id, name, url, isLearner: false, bases: [relay(name)], isRemote: false, probe, process, isStarting };
    });
  }

  /**
   * Switches to another member if the home member is no longer part of a working cluster.
   * @param {Cluster} cluster
   */
  #chooseHome({ members }) {
    const scores = members.map(({ name, role, status, process }) => {
      const merits = [!!status, role === 'unobserved' || !!status, !process?.partitioned && !!status, !!status?.leader];
      return { base: relay(name), score: 2 * merits.filter(Boolean).length + Number(relay(name) === home.base) };
    });
    home.switchTo(scores.reduce((best, it) => (it.score > best.score ? it : best)).base);
    // The relay needs no login, so the status calls are the ones that show whether the cluster needs one.
    const probe = this.#targets.find((it) => it.bases[0] === home.base)?.probe;
    if (probe && (probe.status || probe.error?.needsLogin)) session.report(probe.login, !!probe.status);
  }

  #addPoint() {
    const [time, rates] = [Date.now(), noHistograms()];
    const added = this.#targets.filter(
      ({ probe: it }) => it.previous && it.reading && addRates(rates, it.previous, it.reading),
    );
    this.points = this.points.filter((point) => time - point.time <= CHART_MS);
    this.points.push({ time, rates: added.length ? rates : undefined });
  }
}

/**
 * Returns the URL under which `quorate dev` relays calls to a member.
 * @param {string} name
 */
function relay(name) {
  return `${ROOT}/members/${encodeURIComponent(name)}`;
}
