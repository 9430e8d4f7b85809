// The Cluster page: health, alarms, findings, members, charts, quotas and the largest prefixes.

import { createChart } from './chart.js';
import { h, patch } from './dom.js';
import { findingsCard } from './findings-card.js';
import { hexId, integer, latency, plural, rate, size } from './format.js';
import { quantile, total } from './metrics.js';
import { quotaCard } from './quotas.js';
import { usageCard } from './usage-card.js';
import { ROLES, badge, button, card, empty, notice } from './widgets.js';

/** @import {Child} from './dom.js' */
/** @import {Monitor} from './monitor.js' */
/** @import {Cluster, Member, View} from './types.js' */

/** @type {Record<string, string | undefined>} */
const ALARM_ADVICE = {
  NOSPACE:
    'The store has reached its quota and refuses puts. The largest prefixes are listed below. ' +
    'Delete the keys that you do not need, then run "quoratectl reclaim".',
  CORRUPT: 'The state of a member is damaged or has diverged. The findings below have advice.',
};

/**
 * @param {Monitor} monitor
 * @param {AbortSignal} signal
 * @returns {View}
 */
export function clusterView(monitor, signal) {
  const charts = [
    createChart(
      'Throughput',
      [
        { label: 'Writes', value: (it) => total(it.writes) },
        { label: 'Reads', value: (it) => total(it.reads) },
      ],
      rate,
      10,
    ),
    createChart(
      'Request latency',
      [
        { label: 'Write p99', value: (it) => quantile(it.writes, 0.99) },
        { label: 'Read p99', value: (it) => quantile(it.reads, 0.99) },
        { label: 'Write p50', value: (it) => quantile(it.writes, 0.5) },
      ],
      latency,
      0.002,
    ),
    createChart(
      'Log sync latency',
      [
        { label: 'p99', value: (it) => quantile(it.syncs, 0.99) },
        { label: 'p50', value: (it) => quantile(it.syncs, 0.5) },
      ],
      latency,
      0.002,
    ),
  ];
  const [subtitle, overview, members] = [h('p', { class: 'muted' }), h('div', { class: 'stack' }), h('div')];
  monitor.subscribe(() => {
    const { cluster } = monitor;
    const id = cluster?.status?.header.cluster_id;
    patch(subtitle, id && ['ID ', h('code', {}, hexId(id))]);
    patch(overview, cluster && [tiles(cluster, monitor.keyCount), ...alarms(cluster)]);
    patch(members, cluster ? memberTable(cluster) : card('Members', false, empty('The members are not known yet')));
    charts.forEach((chart) => chart.update(monitor.points));
  }, signal);
  const [findings, quotas, usage] = [findingsCard(monitor, signal), quotaCard(signal), usageCard(signal)];
  const refresh = () => [findings, quotas, usage].forEach((it) => it.reload());
  const heading = h('div', { class: 'heading' }, h('h1', {}, 'Cluster'), subtitle, button('Refresh', refresh));
  const chartRow = h(
    'div',
    { class: 'charts' },
    charts.map((chart) => chart.element),
  );
  const cards = [findings.element, members, chartRow, quotas.element, usage.element];
  return { element: h('div', { class: 'stack' }, heading, overview, cards) };
}

/**
 * @param {Cluster} cluster
 * @param {number | undefined} keyCount
 */
function tiles({ health, leader, status, alarms }, keyCount) {
  /** @type {(label: string, value: Child, ...notes: Child[]) => HTMLElement} */
  const tile = (label, value, ...notes) =>
    h(
      'div',
      { class: 'card tile' },
      h('dt', {}, label),
      h('dd', { class: 'figure' }, value),
      h('dd', { class: 'muted' }, notes),
    );
  const [used, quota] = [Number(status?.dbSizeInUse ?? 0), Number(status?.dbSizeQuota ?? 0)];
  const limits = { max: quota, low: 0.8 * quota, high: 0.95 * quota, optimum: 0 };
  return h(
    'dl',
    { class: 'tiles' },
    tile('Health', h('span', { class: `state ${health.tone}` }, health.label), health.detail),
    tile('Leader', leader?.name ?? '–', status && `Term ${integer(status.raftTerm)}`),
    tile(
      'Keys',
      keyCount === undefined ? '–' : integer(keyCount),
      status && `Revision ${integer(status.header.revision)}`,
    ),
    tile(
      'Storage',
      status ? size(used) : '–',
      status && (quota > 0 ? `${Math.floor((100 * used) / quota)}% of the ${size(quota)} quota` : 'No quota'),
      quota > 0 && h('meter', { ...limits, value: used, 'aria-label': 'Use of the quota' }),
    ),
    tile(
      'Alarms',
      status ? integer(alarms.length) : '–',
      status && ([...new Set(alarms.map((it) => it.kind))].join(', ') || 'None active'),
    ),
  );
}

/** @param {Cluster} cluster */
function alarms({ alarms }) {
  return alarms.map(({ kind, member }) =>
    notice('bad', h('strong', {}, `${kind} alarm${member && ` on ${member}`}. `), ALARM_ADVICE[kind]),
  );
}

/** @param {Cluster} cluster */
function memberTable({ members }) {
  const numbers = ['Term', 'Applied index', 'Lag', 'Size'];
  const head = h(
    'tr',
    {},
    ['Member', 'Role', 'Client URL'].map((it) => h('th', {}, it)),
    numbers.map((it) => h('th', { class: 'number' }, it)),
  );
  const row = (/** @type {Member} */ { id, name, url, role, status, lag, problem, process }) => {
    const values = status && [
      integer(status.raftTerm),
      integer(status.raftAppliedIndex),
      integer(lag),
      size(Number(status.dbSizeInUse ?? 0)),
    ];
    return h(
      'tr',
      {},
      h('th', { scope: 'row' }, name, h('code', { class: 'muted' }, id && hexId(id))),
      h(
        'td',
        { class: 'badges' },
        badge(ROLES[role]),
        process?.partitioned && badge({ label: 'Partitioned', tone: 'warn' }),
      ),
      h('td', { class: 'url' }, h('code', {}, url)),
      values?.map((value, index) => h('td', { class: 'number', 'data-label': numbers[index] }, value)) ??
        h('td', { class: 'problem muted', colspan: numbers.length }, problem),
    );
  };
  const voters = members.filter((it) => !it.isLearner).length;
  const quorum = h(
    'span',
    { class: 'muted' },
    `A quorum needs ${Math.floor(voters / 2) + 1} of ${plural(voters, 'voter')}`,
  );
  const hint = 'This browser cannot read the status of the members marked "No data", so the charts leave them out.';
  return card(
    'Members',
    quorum,
    h('table', { class: 'members' }, h('thead', {}, head), h('tbody', {}, members.map(row))),
    members.some((it) => it.role === 'unobserved') && h('footer', { class: 'muted' }, hint),
  );
}
