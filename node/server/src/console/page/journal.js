// Remembers how the members' roles have changed while the page was open.

/** @import {Cluster, Member, Role} from './types.js' */

/** The time that the playground's timeline covers. */
export const TIMELINE_MS = 60_000;
/** A span is not extended across a longer pause in polling, because the role during the pause is unknown. */
const PAUSE_MS_MAX = 2500;
const ENTRIES_MAX = 100;

/** @type {Record<Role, string>} */
const DESCRIPTIONS = {
  leader: 'is the leader',
  follower: 'is a follower',
  learner: 'is a learner',
  leaderless: 'has no leader',
  starting: 'is starting',
  paused: 'is paused',
  stopped: 'has stopped',
  unreachable: 'is unreachable',
  unobserved: 'reports no status',
};

export class Journal {
  /** @type {Map<string, {role: Role, from: number, to: number}[]>} The recent roles of each member, by its name. */
  spans = new Map();
  /** @type {{time: number, text: string, role?: Role}[]} The newest entry is first. An action has no role. */
  entries = [];
  /** @type {Map<string, string>} The last description of each member. */
  #described = new Map();

  /**
   * @param {Cluster} cluster
   * @param {number} time
   */
  record({ members }, time) {
    for (const member of members) {
      const { name, role } = member;
      const spans = (this.spans.get(name) ?? []).filter((span) => time - span.to < TIMELINE_MS);
      const last = spans.at(-1);
      if (last && time - last.to < PAUSE_MS_MAX) last.to = time;
      if (last?.role !== role || last.to !== time) spans.push({ role, from: time, to: time });
      this.spans.set(name, spans);
      const text = describe(member, members);
      if (text !== this.#described.get(name)) this.add({ time, text, role });
      this.#described.set(name, text);
    }
  }

  /** @param {Journal['entries'][number]} entry */
  add(entry) {
    this.entries = [entry, ...this.entries.slice(0, ENTRIES_MAX - 1)];
  }
}

/**
 * @param {Member} member
 * @param {Member[]} members
 */
function describe({ name, role, status, process }, members) {
  const leader = members.find((it) => it.id === status?.leader);
  if (role === 'follower' && leader) return `${name} follows ${leader.name}`;
  if (role === 'leader') return `${name} is the leader of term ${status?.raftTerm}`;
  return `${name} ${DESCRIPTIONS[role]}${process?.error ? `: ${process.error}` : ''}`;
}
