// Draws the members in a ring, with a line from each follower to the leader that it follows.

import { svg } from './dom.js';
import { ROLES } from './widgets.js';

/** @import {Cluster} from './types.js' */

const [WIDTH, HEIGHT, NODE_RADIUS] = [400, 310, 28];

/** @param {Cluster} cluster */
export function topology({ members, leader }) {
  const radius = members.length === 1 ? 0 : 118;
  const ring = members.map((_, index) => (2 * Math.PI * index) / members.length);
  // A ring with an odd number of members extends further up than down.
  const middle = HEIGHT / 2 + (radius * (1 + Math.min(...ring.map(Math.cos)))) / 2;
  const places = ring.map((angle) => ({
    x: WIDTH / 2 + 1.2 * radius * Math.sin(angle),
    y: middle - 0.82 * radius * Math.cos(angle),
  }));
  const links = members.flatMap((a, i) =>
    members.slice(0, i).map((b, j) => {
      const isCut = [a, b].some((it) => it.process?.partitioned || !it.status);
      const [from, to] = a.role === 'leader' ? [i, j] : [j, i];
      const isActive = !isCut && members[from].role === 'leader' && members[to].status?.leader === members[from].id;
      const d = `M${places[from].x},${places[from].y}L${places[to].x},${places[to].y}`;
      return svg('path', { class: `link ${isActive ? 'active' : isCut ? 'cut' : ''}`, d });
    }),
  );
  const nodes = members.map(({ name, role, process }, index) => {
    const { x, y } = places[index];
    return svg(
      'g',
      { class: `node ${role} ${ROLES[role].tone}`, transform: `translate(${x} ${y})` },
      svg('circle', { class: process?.partitioned ? 'fence' : 'halo', r: NODE_RADIUS + 6 }),
      svg('circle', { class: 'body', r: NODE_RADIUS }),
      svg('text', { class: 'name' }, name),
      svg('text', { class: 'role', y: (y < middle ? -1 : 1) * (NODE_RADIUS + 18) }, ROLES[role].label),
    );
  });
  const label = leader ? `${leader.name} is the leader` : 'The cluster has no leader';
  return svg(
    'svg',
    { class: 'topology', viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: 'img', 'aria-label': label },
    links,
    nodes,
  );
}
