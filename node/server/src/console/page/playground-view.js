// The Playground page of `quorate dev`, which injects faults and shows how the cluster reacts.

import { ApiError, ROOT, request } from './api.js';
import { showDialog } from './dialog.js';
import { h, patch } from './dom.js';
import { clock, integer } from './format.js';
import { timeline, timelineLegend } from './timeline.js';
import { topology } from './topology.js';
import { TRAFFIC_KEY, traffic } from './traffic.js';
import { ROLES, badge, button, card, toast, toggle } from './widgets.js';

/** @import {Monitor} from './monitor.js' */
/** @import {Member, View} from './types.js' */

const ACTIONS = {
  kill: { label: 'Kill', help: 'End the process with SIGKILL' },
  restart: { label: 'Restart', help: 'Start the member again with its data' },
  pause: { label: 'Pause', help: 'Freeze the process with SIGSTOP' },
  resume: { label: 'Resume', help: 'Continue the process with SIGCONT' },
  partition: { label: 'Partition', help: 'Cut the member off from the other members' },
  heal: { label: 'Heal', help: 'Reconnect the member to the other members' },
  wipe: { label: 'Wipe', help: 'Delete the data of the member, and start it empty' },
};

/**
 * @param {Monitor} monitor
 * @param {AbortSignal} signal
 * @returns {View}
 */
export function playgroundView(monitor, signal) {
  const [health, picture, controls, lanes] = [
    h('span', { role: 'status' }),
    h('div'),
    h('ul', { class: 'controls' }),
    h('div'),
  ];
  const [events, shortcuts] = [h('ol', { class: 'events' }), h('div', { class: 'actions' })];

  /** @param {string} path A path under `/playground/`. */
  async function send(path) {
    const time = Date.now();
    try {
      const response = await request(`${ROOT}/playground/${path}`, {
        method: 'POST',
        signal: AbortSignal.timeout(15_000),
      });
      const { message } = /** @type {{message: string}} */ (await response.json());
      for (const line of message.split('\n')) monitor.journal.add({ time, text: line.replace(/\.$/, '') });
      render();
    } catch (error) {
      toast(`The action failed: ${ApiError.from(error).message}`, 'bad');
    }
  }

  /**
   * @param {string} name
   * @param {keyof typeof ACTIONS} action
   */
  async function act(name, action) {
    if (action === 'wipe') {
      const text = `This kills ${name}, deletes its data and starts it again. The other members then rebuild it.`;
      const question = {
        title: `Wipe the disk of ${name}?`,
        content: [h('p', {}, text)],
        action: 'Wipe',
        isDangerous: true,
      };
      if (!(await showDialog(question))) return;
    }
    await send(`members/${encodeURIComponent(name)}/${action}`);
  }

  /** @param {Member} member */
  function memberControls({ name, role, status, lag, process }) {
    const actions = /** @type {const} */ ([
      'kill',
      'restart',
      role === 'paused' ? 'resume' : 'pause',
      process?.partitioned ? 'heal' : 'partition',
      'wipe',
    ]);
    const buttons = actions.map((action) => {
      const { label, help } = ACTIONS[action];
      const isRemedy = action === 'resume' || action === 'heal' || (action === 'restart' && role === 'stopped');
      return button(label, () => act(name, action), {
        class: isRemedy ? 'primary' : action === 'wipe' && 'danger',
        title: help,
        'aria-label': `${label} ${name}`,
        unavailable: role === 'stopped' && (action === 'kill' || action === 'pause'),
      });
    });
    const progress =
      status && `term ${integer(status.raftTerm)} · applied ${integer(status.raftAppliedIndex)} · lag ${integer(lag)}`;
    return h(
      'li',
      { 'data-member': name },
      h(
        'div',
        {},
        h(
          'div',
          { class: 'badges' },
          h('strong', {}, name),
          badge(ROLES[role]),
          process?.partitioned && badge({ label: 'Partitioned', tone: 'warn' }),
        ),
        h('p', { class: 'muted' }, progress ?? process?.error ?? 'no status'),
      ),
      h('div', { class: 'actions' }, buttons),
    );
  }

  function render() {
    const { cluster, journal } = monitor;
    if (!cluster) return;
    const { leader, members } = cluster;
    const hasFault = members.some(({ process }) => process?.partitioned || process?.state !== 'running');
    patch(
      shortcuts,
      button('Recover all', () => send('recover'), { unavailable: !hasFault }),
      button('Kill the leader', () => leader && act(leader.name, 'kill'), { class: 'primary', unavailable: !leader }),
    );
    patch(health, h('span', { class: 'muted' }, cluster.health.detail));
    patch(picture, topology(cluster));
    patch(controls, members.map(memberControls));
    patch(lanes, timeline(journal, traffic.attempts));
    const entries = journal.entries
      .toSorted((a, b) => b.time - a.time)
      .map(({ time, text, role }) =>
        h(
          'li',
          { class: role ? ROLES[role].tone : 'action' },
          h('time', { class: 'muted' }, clock(time)),
          h('span', {}, text),
        ),
      );
    patch(events, entries);
  }

  monitor.subscribe(render, signal);
  const writes = toggle('Test writes', !!traffic.running, (isOn) => traffic.set(isOn));
  writes.title = `Put ${TRAFFIC_KEY} up to ten times per second`;
  const intro = h('p', { class: 'muted' }, 'Inject a fault, and watch the cluster elect a leader and recover.');
  const element = h(
    'div',
    { class: 'stack' },
    h(
      'div',
      { class: 'heading' },
      h('div', {}, h('h1', {}, 'Playground'), intro),
      h('div', { class: 'toolbar' }, writes, shortcuts),
    ),
    h(
      'div',
      { class: 'playground' },
      card('Replication', health, picture),
      card('Members', false, controls),
      card(
        'Events',
        false,
        h('div', { class: 'scroll', tabindex: 0, role: 'group', 'aria-label': 'List of events' }, events),
      ),
      card('Timeline', timelineLegend(), lanes),
    ),
  );
  return { element };
}
