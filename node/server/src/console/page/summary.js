// Derives roles, lag, alarms and the cluster's health from the results of the probes.

import { hexId, plural } from './format.js';

/** @import {Probe} from './probe.js' */
/** @import {Cluster, Member, Process, Role, Status} from './types.js' */

/**
 * A member that the page knows of.
 * @typedef {object} Target
 * @property {string} id
 * @property {string} name
 * @property {string} url
 * @property {boolean} isLearner
 * @property {string[]} bases The URLs at which the page may call the member.
 * @property {boolean} isRemote Whether `bases` are on other origins than the page.
 * @property {Probe} probe
 * @property {Process} [process]
 * @property {boolean} [isStarting] Whether `process` has never reported a status.
 */

/**
 * @param {Target[]} targets
 * @returns {Cluster}
 */
export function summarize(targets) {
  const statuses = targets.flatMap(({ probe }) => probe.status ?? []).sort(newestFirst);
  const status = statuses.at(0);
  const committed = statuses.reduce((max, it) => (big(it.raftIndex) > max ? big(it.raftIndex) : max), 0n);
  /** @type {Member[]} */
  const members = targets.map((target) => {
    const { status, error } = target.probe;
    const problem = error?.needsLogin ? 'log in again' : (error?.message ?? '');
    return {
      id: status?.header.member_id ?? target.id,
      name: target.name,
      url: target.url,
      role: role(target, targets),
      isLearner: target.isLearner,
      status,
      lag: status && committed - big(status.raftAppliedIndex),
      problem: target.process?.error ?? (target.bases.length ? problem : 'no client URL that this page may call'),
      process: target.process,
    };
  });
  // A deposed leader may not know about the new term yet, and followers keep naming a dead leader for a while.
  const named = statuses.find((it) => it.leader && it.raftTerm === status?.raftTerm)?.leader;
  const leader = members.find((it) => it.id === named && ['leader', 'unobserved'].includes(it.role));
  const alarms = (status?.errors ?? []).flatMap((text) => {
    const [, id, kind] = text.match(/^(?:memberID:(\d+) )?alarm:(\w+)/) ?? [];
    return kind ? { kind, member: id ? (members.find((it) => it.id === id)?.name ?? hexId(id)) : '' } : [];
  });
  return { members, leader, status, alarms, health: health(members, leader, alarms.length, status?.errors ?? []) };
}

/**
 * @param {Target} target
 * @param {Target[]} targets
 * @returns {Role}
 */
function role({ id, process, isStarting, probe: { status, error } }, targets) {
  if (process && process.state !== 'running') return process.state;
  if (status) {
    if (!status.leader) return 'leaderless';
    return status.leader === status.header.member_id ? 'leader' : status.isLearner ? 'learner' : 'follower';
  }
  if (error?.needsLogin) return 'unobserved';
  if (process) return isStarting ? 'starting' : 'unreachable';
  // The browser often has a route to only one member, for example through a tunnel.
  const isConnected = targets.some(({ probe }) => probe.reading?.peers.has(hexId(id)));
  return isConnected ? 'unobserved' : 'unreachable';
}

/**
 * @param {Member[]} members
 * @param {Member | undefined} leader
 * @param {number} alarms
 * @param {string[]} errors The errors in the most recent status.
 * @returns {Cluster['health']}
 */
function health(members, leader, alarms, errors) {
  const reports = (/** @type {string} */ text) => errors.some((it) => it.includes(text));
  const count = (/** @type {Role[]} */ ...roles) => members.filter((it) => roles.includes(it.role)).length;
  const serving = members.filter((it) => it.status?.leader === leader?.id && !it.process?.partitioned).length;
  const detail = `${serving} of ${plural(members.length, 'member')} serving`;
  if (!members.some((it) => it.status)) {
    if (count('unobserved')) return { tone: 'plain', label: 'Unknown', detail: 'Log in to see the status' };
    return { tone: 'bad', label: 'Unreachable', detail: 'No member responds' };
  }
  if (!leader) return { tone: 'bad', label: 'No leader', detail: 'Writes are unavailable' };
  if (reports('paused for a restore')) return { tone: 'warn', label: 'Restoring', detail: 'Clients are paused' };
  if (reports('awaits a restore')) return { tone: 'bad', label: 'Awaits a restore', detail: 'Run quoratectl restore' };
  if (alarms) return { tone: 'bad', label: 'Alarm', detail };
  if (serving + count('unobserved') < members.length) return { tone: 'warn', label: 'Degraded', detail };
  if (serving === members.length) return { tone: 'good', label: 'Healthy', detail };
  return { tone: 'good', label: 'Available', detail: `No data from ${plural(count('unobserved'), 'member')}` };
}

/**
 * @param {Status} a
 * @param {Status} b
 */
function newestFirst(a, b) {
  return Number(big(b.raftTerm) - big(a.raftTerm) || big(b.raftAppliedIndex) - big(a.raftAppliedIndex));
}

/** @param {string} decimal */
function big(decimal = '0') {
  return BigInt(decimal);
}
