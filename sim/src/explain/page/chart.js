// Draws the timeline.

/* exported chart, drawChart, drawLegend, timeAt, describeAt, isInView */

const chart = /** @type {HTMLCanvasElement} */ (element('chart'));
const pen = /** @type {CanvasRenderingContext2D} */ (chart.getContext('2d'));

// Sizes in pixels.
const LEFT = 88;
const RIGHT = 10;
const AXIS = 24;
const LANE = 42;
const LANE_GAP = 10;
const FAULT_ROW = 20;
const FAULT_ROWS_MAX = 6;
/** The rows of all clients share this height, unless that would make them too thin. */
const CLIENTS_HEIGHT = 120;
const CLIENT_ROW = { min: 4, max: 15 };

/** Messages are drawn if at most this many are in view, and the view spans at most this time. */
const MESSAGES_MAX = 200;
const MESSAGES_SPAN_MAX = 1e6;
/** Requests get labels if at most this many are in view. */
const LABELLED_REQUESTS_MAX = 20;

/** Text in this color is legible on every bar. */
const INK = '#1a1f2e';
/** @type {Record<string, string>} */
const ROLE_COLORS = { Leader: '#8f9bf3', Candidate: '#58bdeb', PreCandidate: '#b5e1f6', Follower: '#c3e8d8' };
/**
 * These conditions replace the color of a member's role, and are hatched.
 * @type {Record<string, string>}
 */
const CONDITION_COLORS = {
  stuck: '#f4949c',
  diverged: '#f08ad0',
  recovering: '#d3b3f5',
  aside: '#f9ab76',
  paused: '#f3d489',
};

/** @typedef {{ left: number, right: number, top: number, height: number }} Box */

/**
 * The boxes of the latest drawing, each with the text that pointing at it shows.
 * @type {(Box & { about: string })[]}
 */
let boxes = [];
let colors = themeColors();
/** Reading the width from the element each time would be slow. */
let chartWidth = chart.clientWidth;

const clients = [...new Set(data.requests.map((request) => request.client))].sort((a, b) => a - b);
const clientRow = Math.min(CLIENT_ROW.max, Math.max(CLIENT_ROW.min, Math.floor(CLIENTS_HEIGHT / clients.length)));
const logLines = data.events.filter((event) => event.kind === 'log');
const loggers = [...new Set(logLines.map((line) => line.who))].sort();
const faultRows = assignFaultRows();
const faultRowCount = faultRows.reduce((count, row) => Math.max(count, row + 1), 1);
const commitMax = data.cards.reduce((most, card) => Math.max(most, card.committed), 1);

/** A canvas cannot use the theme's variables, so an element resolves them. */
function themeColors() {
  const resolve = (/** @type {string} */ variable, tone = '') => {
    const probe = add(document.body, 'i', '', tone);
    probe.style.color = `var(--${variable})`;
    const { color } = getComputedStyle(probe);
    probe.remove();
    return color;
  };
  return {
    surface: resolve('surface'),
    text: resolve('text'),
    muted: resolve('muted'),
    grid: resolve('border'),
    down: resolve('outline'),
    accent: resolve('accent'),
    good: resolve('fill', 'good'),
    warn: resolve('fill', 'warn'),
    bad: resolve('fill', 'bad'),
    info: resolve('fill', 'info'),
    plain: resolve('fill', 'plain'),
  };
}

/** Gives faults that overlap different rows. If all rows are busy, a fault shares the row that is free soonest. */
function assignFaultRows() {
  /** @type {number[]} */
  const ends = [];
  return data.faults.map((fault) => {
    let row = ends.findIndex((end) => end < fault.t);
    if (row < 0) row = ends.length < FAULT_ROWS_MAX ? ends.length : ends.indexOf(Math.min(...ends));
    ends[row] = Math.max(ends[row] ?? 0, fault.t, fault.until);
    return row;
  });
}

/** @param {number} time */
function xOf(time) {
  return LEFT + ((time - view.from) / Math.max(1, view.to - view.from)) * (chartWidth - LEFT - RIGHT);
}

/** @param {number} x */
function timeAt(x) {
  return view.from + ((x - LEFT) / (chartWidth - LEFT - RIGHT)) * (view.to - view.from);
}

/** @param {number} time */
function clippedX(time) {
  return xOf(Math.min(view.to, Math.max(view.from, time)));
}

/**
 * @param {number} from
 * @param {number} until
 */
function isInView(from, until = from) {
  return until >= view.from && from <= view.to;
}

/**
 * Returns the description of what is drawn at a point.
 * @param {number} x
 * @param {number} y
 */
function describeAt(x, y) {
  const covers = (/** @type {Box} */ box) =>
    x >= box.left - 1 && x <= box.right + 1 && y >= box.top && y <= box.top + box.height;
  return boxes.findLast(covers)?.about;
}

/**
 * @param {{ t: number, until: number }} times
 * @param {{ top: number, height: number, color: string, about: string, widthMin?: number }} looks
 */
function drawBar({ t, until }, { top, height, color, about, widthMin = 1 }) {
  const left = Math.round(clippedX(t));
  const right = Math.max(left + widthMin, Math.round(clippedX(until)));
  pen.fillStyle = color;
  pen.fillRect(left, top, right - left, height);
  const box = { left, right, top, height, about: `${seconds(t)} s, ${about}` };
  boxes.push(box);
  return box;
}

/**
 * @param {string} text
 * @param {number} x
 * @param {number} y
 * @param {string} color
 */
function drawText(text, x, y, color) {
  pen.fillStyle = color;
  pen.fillText(text, x, y);
}

/**
 * @param {number[][]} points
 * @param {string} color
 */
function drawLine(points, color, width = 1) {
  Object.assign(pen, { strokeStyle: color, lineWidth: width });
  pen.beginPath();
  points.forEach(([x, y]) => pen.lineTo(x, y));
  pen.stroke();
}

/**
 * Writes the first of `texts` that fits into `box`. Returns whether one did.
 * @param {Box} box
 * @param {string[]} texts
 */
function labelInside(box, texts, color = INK) {
  const text = texts.find((it) => pen.measureText(it).width + 8 < box.right - box.left);
  if (text) drawText(text, box.left + 4, box.top + 10, color);
  return text !== undefined;
}

/**
 * Writes a label to the right or the left of its box, if nothing else in that row is there.
 * @param {Box & { about: string }} box
 * @param {string} text
 */
function labelBeside(box, text) {
  const { width } = pen.measureText(text);
  const isFree = (/** @type {number} */ left) =>
    left >= LEFT &&
    left + width <= xOf(view.to) &&
    !boxes.some((it) => it.top === box.top && it.left < left + width + 4 && it.right > left - 4);
  const left = [box.right + 5, box.left - 5 - width].find(isFree);
  if (left === undefined) return;
  boxes.push({ ...box, left, right: left + width });
  drawText(text, left, box.top + box.height / 2 + 1, colors.text);
}

/** @param {Box} box */
function hatch({ left, right, top, height }) {
  pen.save();
  pen.beginPath();
  pen.rect(left, top, right - left, height);
  pen.clip();
  for (let x = left - height; x < right; x += 7) {
    drawLine(
      [
        [x, top + height],
        [x + height, top],
      ],
      `${INK}26`,
    );
  }
  pen.restore();
}

/** @param {number} height */
function drawAxis(height) {
  const least = Math.max(1, (view.to - view.from) / Math.max(2, (chartWidth - LEFT) / 110));
  const power = 10 ** Math.floor(Math.log10(least));
  const step = power * ([1, 2, 5].find((factor) => power * factor >= least) ?? 10);
  const digits = Math.max(0, Math.ceil(Math.log10(1e6 / step)));
  for (let time = Math.ceil(view.from / step) * step; time <= view.to; time += step) {
    drawLine(
      [
        [xOf(time), AXIS],
        [xOf(time), height],
      ],
      colors.grid,
    );
    const label = `${(time / 1e6).toFixed(digits)} s`;
    drawText(label, Math.min(xOf(time) + 2, chartWidth - pen.measureText(label).width), AXIS / 2, colors.muted);
  }
}

/**
 * @param {number} member
 * @param {number} top
 */
function drawMember(member, top) {
  const height = LANE - LANE_GAP;
  drawText(data.lanes[member], 16, top + height / 2, colors.text);
  for (const span of data.spans[member]) {
    const { condition, term, reason } = span;
    if (!isInView(span.t, span.until) || condition === 'absent') continue;
    const isDown = condition === 'down';
    const role = span.role.replace('PreC', 'Pre-c');
    const name = condition[0].toUpperCase() + condition.slice(1);
    const labels = isDown || !role ? [name] : [`${role}, term ${term}`, role];
    if (condition in CONDITION_COLORS) labels.splice(0, 2, `${name}: ${labels[0].toLowerCase()}`, name);
    const color = isDown ? colors.down : (CONDITION_COLORS[condition] ?? ROLE_COLORS[span.role] ?? colors.plain);
    const about = `${data.lanes[member]}: ${labels[0]}${reason ? `. It ${reason}.` : ''}`;
    const box = drawBar(span, { top, height, color, about });
    if (condition in CONDITION_COLORS) hatch(box);
    labelInside(box, labels, isDown ? colors.text : INK);
  }

  /** @type {number[][]} */
  const commits = [];
  for (const event of data.events.slice(Math.max(0, countUpTo(data.events, view.from) - 1))) {
    const { committed } = data.cards[data.moments[event.moment][0][member]];
    const y = top + height - 2 - (committed / commitMax) * (height - 20);
    const previous = commits.at(-1)?.[1] ?? y;
    if (event.t > view.to) break;
    if (y !== previous || commits.length === 0) commits.push([clippedX(event.t), previous], [clippedX(event.t), y]);
  }
  if (commits.length > 0) drawLine([...commits, [xOf(view.to), commits[commits.length - 1][1]]], `${INK}a0`);
}

/**
 * Draws a labelled bar for each fault, and a mark above each member that it affects.
 * @param {Map<number, number>} laneTops
 */
function drawFaults(laneTops) {
  drawText('faults', 16, AXIS + FAULT_ROW / 2, colors.text);
  /** @type {{ box: Box & { about: string }, text: string, visibleUntil: number }[]} */
  const bars = [];
  for (const [number, fault] of data.faults.entries()) {
    if (!isInView(fault.t, fault.until) || !matches(fault.text) || !showsAny(fault.members)) continue;
    const looks = { color: colors.warn, about: fault.text, widthMin: 2 };
    const box = drawBar(fault, { ...looks, top: AXIS + faultRows[number] * FAULT_ROW, height: FAULT_ROW - 2 });
    // In a shared row, this bar covers a part of an earlier one, whose label must end before it.
    const previous = bars.findLast((it) => it.box.top === box.top);
    if (previous) previous.visibleUntil = Math.min(previous.visibleUntil, box.left);
    pen.clearRect(box.left - 1, box.top, 1, box.height);
    bars.push({ box, text: fault.text, visibleUntil: box.right });
    for (const [member, top] of laneTops) {
      if ((fault.members >> member) & 1) drawBar(fault, { ...looks, top: top - 5, height: 4 });
    }
  }
  for (const { box, text, visibleUntil } of bars) {
    const words = text.split(' ');
    const shortened = words.slice(3).map((_, cut) => `${words.slice(0, -cut - 1).join(' ')}…`);
    if (!labelInside({ ...box, right: visibleUntil }, [text, ...shortened])) labelBeside(box, text);
  }
}

/** Draws an application's log below the faults, with one row for each source. */
function drawLog() {
  const topOf = (/** @type {string} */ who) => AXIS + (faultRowCount + loggers.indexOf(who)) * FAULT_ROW;
  loggers.forEach((who) => drawText(`${who} log`, 16, topOf(who) + FAULT_ROW / 2, colors.text));
  for (const { t, who, text } of logLines) {
    const looks = { top: topOf(who), height: FAULT_ROW - 2, color: colors.info, about: `${who}: ${text}` };
    if (isInView(t) && matches(`${who} ${text}`)) drawBar({ t, until: t }, looks);
  }
}

/**
 * Returns the number of messages that it has drawn, or `undefined` if there are too many.
 * @param {Map<number, number>} laneTops
 */
function drawMessages(laneTops) {
  if (!view.showsMessages) return 0;
  if (view.to - view.from > MESSAGES_SPAN_MAX) return undefined;
  const messages = data.events.flatMap(({ t, who, text, arrow }) => {
    if (!arrow || !isInView(t, arrow.arrives ?? t) || !matches(text)) return [];
    const [from, to] = [laneTops.get(arrow.from), laneTops.get(arrow.to)];
    if (from === undefined || to === undefined) return [];
    return [{ t, arrives: arrow.arrives, from, to, about: `${seconds(t)} s, ${who} ${text}` }];
  });
  if (messages.length > MESSAGES_MAX) return undefined;
  pen.save();
  pen.beginPath();
  pen.rect(LEFT, 0, xOf(view.to) - LEFT, chart.clientHeight);
  pen.clip();
  for (const { t, arrives, from, to, about } of messages) {
    const direction = Math.sign(to - from);
    const edge = (/** @type {number} */ top, /** @type {number} */ side) => top + (side > 0 ? LANE - LANE_GAP : 0);
    const start = [xOf(t), edge(from, direction)];
    const [x, y] = arrives === null ? [start[0] + 6, start[1] + 8 * direction] : [xOf(arrives), edge(to, -direction)];
    const color = arrives === null ? colors.bad : colors.muted;
    drawLine([start, [x, y]], color);
    const head = [-1, 0, 1].map((side) => [x + 3 * side, y - 5 * direction * Math.abs(side)]);
    if (arrives !== null) drawLine(head, color);
    boxes.push({ left: x - 4, right: x + 4, top: y - 5, height: 10, about });
  }
  pen.restore();
  return messages.length;
}

/** @param {ClientRequest} request */
function colorOf({ end, outcome }) {
  if (end === null) return colors.plain;
  if (outcome.startsWith('answered')) return colors.good;
  return /^(connection )?refused/.test(outcome) ? colors.warn : colors.bad;
}

/**
 * Returns the number of requests that it has drawn.
 * @param {number} clientsTop
 */
function drawRequests(clientsTop) {
  const topOf = (/** @type {number} */ client) => clientsTop + clients.indexOf(client) * clientRow;
  const hasRoom = clientRow >= 12;
  if (!hasRoom) drawText('clients', 16, clientsTop + 8, colors.muted);
  else clients.forEach((client) => drawText(`client ${client}`, 16, topOf(client) + clientRow / 2, colors.muted));
  const requests = data.requests.filter(
    (it) => isInView(it.t, it.end ?? data.end) && matches(it.text) && view.members.has(it.member),
  );
  const areFew = requests.length <= LABELLED_REQUESTS_MAX;
  const drawn = requests.map((request) => {
    const { t, end, client, member, text, outcome, isMarked } = request;
    const about = `client ${client} to ${data.lanes[member]}: ${text}: ${end === null ? 'not answered yet' : outcome}`;
    const looks = { top: topOf(client), height: Math.ceil(clientRow * 0.7), color: colorOf(request), about };
    return { request, box: drawBar({ t, until: end ?? data.end }, { ...looks, widthMin: areFew || isMarked ? 5 : 1 }) };
  });
  for (const { request, box } of drawn) {
    Object.assign(pen, { strokeStyle: colors.accent, lineWidth: 2 });
    if (request.isMarked) pen.strokeRect(box.left - 2, box.top - 2, box.right - box.left + 4, box.height + 4);
    if (hasRoom && (areFew || request.isMarked)) labelBeside(box, request.text);
  }
  return requests.length;
}

/**
 * Draws a vertical line, with a flag on the axis.
 * @param {number} time
 * @param {string} label
 * @param {string} color
 */
function drawMarker(time, label, color) {
  if (!isInView(time)) return;
  drawLine(
    [
      [xOf(time), 4],
      [xOf(time), chart.clientHeight],
    ],
    color,
    2,
  );
  const width = pen.measureText(label).width + 12;
  const left = Math.min(xOf(time) - width / 2, chartWidth - width);
  pen.fillStyle = color;
  pen.beginPath();
  pen.roundRect(left, 3, width, AXIS - 6, 4);
  pen.fill();
  drawText(label, left + 6, AXIS / 2 + 1, colors.surface);
}

function drawChart() {
  const members = [...data.lanes.keys()].filter((member) => view.members.has(member));
  const lanesTop = AXIS + (faultRowCount + loggers.length) * FAULT_ROW + LANE_GAP;
  const laneTops = new Map(members.map((member, row) => [member, lanesTop + row * LANE]));
  const clientsTop = lanesTop + members.length * LANE;
  const height = clientsTop + clients.length * clientRow + 6;
  chart.style.height = `${height}px`;
  chartWidth = chart.clientWidth;
  chart.width = chartWidth * devicePixelRatio;
  chart.height = height * devicePixelRatio;
  pen.scale(devicePixelRatio, devicePixelRatio);
  Object.assign(pen, { font: `12px ${getComputedStyle(chart).fontFamily}`, textBaseline: 'middle' });
  boxes = [];

  drawAxis(height);
  laneTops.forEach((top, member) => drawMember(member, top));
  drawFaults(laneTops);
  drawLog();
  const messages = drawMessages(laneTops);
  if (data.violation) drawMarker(data.violation.t, 'violation', colors.bad);
  drawMarker(view.cursor, view.cursor === data.violation?.t ? 'violation' : 'cursor', colors.accent);
  // The requests come last, so that no marker hides the request that it points at.
  const requests = drawRequests(clientsTop);

  element('range').textContent = `${(view.from / 1e6).toFixed(3)} s to ${(view.to / 1e6).toFixed(3)} s`;
  const zoomHint = messages === undefined ? ' Zoom in to see the messages between members.' : '';
  element('hint').textContent = `Click to move the cursor, and point at a bar for details.${zoomHint}`;
  Object.assign(chart.dataset, { messages: messages ?? 0, requests, lanes: members.length });
}

/** Draws the legend, and adopts the current color scheme. */
function drawLegend() {
  colors = themeColors();
  const groups = {
    Members: [
      ...Object.entries(ROLE_COLORS).map(([role, color]) => [role.replace('PreC', 'pre-c').toLowerCase(), color]),
      ...Object.entries(CONDITION_COLORS).map(([condition, color]) => [condition, color, 'hatched']),
      ['down', colors.down],
      ['fault', colors.warn],
      ['commit index', colors.muted, 'line'],
    ],
    Messages: [
      ['delivered', colors.muted, 'line'],
      ['lost', colors.bad, 'line'],
    ],
    Requests: [
      ['answered', colors.good],
      ['refused', colors.warn],
      ['outcome unknown', colors.bad],
      ['not answered yet', colors.plain],
    ],
  };
  element('legend').replaceChildren();
  for (const [title, items] of Object.entries(groups)) {
    const group = add(element('legend'), 'div');
    add(group, 'b', title);
    for (const [text, color, shape] of items) {
      const item = add(group, 'span');
      add(item, 'i', '', shape).style.backgroundColor = color;
      item.append(text);
    }
  }
}
