// The card with the findings of `quoratectl doctor`.

import { ApiError, call } from './api.js';
import { h, patch } from './dom.js';
import { clock, plural } from './format.js';
import { diagnose } from './survey.js';
import { badge, button, card, notice } from './widgets.js';

/** @import {Monitor} from './monitor.js' */
/** @import {Diagnosis, Finding} from './survey.js' */
/** @import {ListedMember} from './types.js' */

const INTERVAL_MS = 30_000;
/** The shortest pause between two automatic checks. */
const PAUSE_MS = 2000;

/**
 * Creates the card. It checks the cluster when the page opens, when a role or an alarm changes, at an interval, and on
 * request.
 * @param {Monitor} monitor
 * @param {AbortSignal} signal
 */
export function findingsCard(monitor, signal) {
  const [tools, content] = [h('div', { class: 'actions' }), h('div', { class: 'findings' })];
  /** @type {ListedMember[]} */
  let members = [];
  /** @type {Diagnosis | undefined} */
  let diagnosis;
  /** The state of the cluster that `diagnosis` describes. */
  let diagnosedState = '';
  let [problem, checkedState, checkedTime, isChecking] = ['', '', 0, false];

  /** Returns a text that changes whenever the findings probably do. */
  const state = () => JSON.stringify([monitor.cluster?.members.map((it) => it.role), monitor.cluster?.status?.errors]);

  async function check() {
    [isChecking, checkedState] = [true, state()];
    render();
    try {
      // The member that lists the others may be the one with the problem, so an earlier list stays in use.
      members = await call('cluster/member/list', {}, { timeout: 3000, signal }).then(
        (reply) => reply.members ?? [],
        (error) => (members.length ? members : Promise.reject(error)),
      );
      [diagnosis, problem] = [await diagnose(members, monitor.targets, signal), ''];
    } catch (error) {
      [diagnosis, problem] = [undefined, ApiError.from(error).message];
    }
    [isChecking, checkedTime, diagnosedState] = [false, Date.now(), checkedState];
    render();
  }

  function render() {
    const { findings = [], unchecked = [], notes = [] } = diagnosis ?? {};
    const isOld = state() !== diagnosedState;
    patch(
      tools,
      h(
        'span',
        { role: 'status' },
        diagnosis && (isOld ? badge({ label: 'May be old', tone: 'warn' }) : verdict(diagnosis)),
      ),
      h('span', { class: 'muted' }, isChecking || !checkedTime ? 'Checking…' : `Checked at ${clock(checkedTime)}`),
      button('Check again', check, { unavailable: isChecking }),
    );
    const items = [...findings.map((it) => item(it, 'bad')), ...unchecked.map((it) => item(it, 'plain'))];
    patch(
      content,
      problem && notice('bad', `The cluster could not be checked: ${problem}.`),
      items.length > 0 && h('ul', {}, items),
      notes.length > 0 &&
        h(
          'footer',
          { class: 'muted' },
          notes.map((note) => h('p', {}, note)),
        ),
    );
  }

  monitor.subscribe(() => {
    render();
    const pause = state() === checkedState ? INTERVAL_MS : PAUSE_MS;
    if (monitor.cluster && !isChecking && Date.now() - checkedTime >= pause) void check();
  }, signal);
  return { element: card('Findings', tools, content), reload: () => isChecking || check() };
}

/** @param {Diagnosis} diagnosis */
function verdict({ findings, unchecked, incomplete }) {
  if (findings.length) return badge({ label: plural(findings.length, 'problem'), tone: 'bad' });
  if (unchecked.length) return badge({ label: `${plural(unchecked.length, 'member')} not checked`, tone: 'warn' });
  if (incomplete) return badge({ label: 'Some checks skipped', tone: 'warn' });
  return badge({ label: 'Nothing to act on', tone: 'good' });
}

/**
 * @param {Finding} finding
 * @param {'bad' | 'plain'} tone
 */
function item({ subject, kind, problem, advice }, tone) {
  return h(
    'li',
    { class: tone, 'data-kind': kind },
    h('p', {}, h('strong', {}, subject), `: ${problem}`),
    h('p', { class: 'muted' }, `Advice: ${advice}`),
  );
}
