// Shows the verdict, and connects the controls.

/** The timeline shows at least this time. */
const SPAN_MIN = 20;
/** A report opens with at least this much time on its timeline. */
const OPENING_SPAN_MIN = 3e6;
/** A pointer that moves further than this many pixels drags the timeline. Otherwise it clicks. */
const CLICK_DISTANCE_MAX = 4;
const FAULTS_IN_VERDICT_MAX = 5;

/**
 * The events that pass the filters. The cursor steps through them.
 * @type {Step[]}
 */
let listed = [];

/** @param {RunEvent} event */
function isNotable(event) {
  return event.mark !== undefined || event.kind === 'fault';
}

function applyFilters() {
  listed = data.events.filter(
    (event) =>
      (view.showsMessages || event.kind !== 'message') &&
      (!view.isBrief || isNotable(event) || event.kind === 'log') &&
      showsAny(event.members) &&
      matches(`${event.who} ${event.text}`),
  );
  moveTo(view.cursor);
}

/** Returns the event to which each button of the cursor leads, by the button's ID. */
function destinations() {
  const isEarlier = (/** @type {Step} */ event) => event.t < view.cursor;
  const isLater = (/** @type {Step} */ event) => event.t > view.cursor;
  const notable = listed.filter(isNotable);
  return {
    back: listed.findLast(isEarlier),
    forward: listed.find(isLater),
    'jump-back': notable.findLast(isEarlier),
    'jump-forward': notable.find(isLater),
  };
}

/**
 * Moves the cursor, and the timeline too if the cursor would leave it.
 * @param {number} time The time of an event.
 */
function moveTo(time) {
  view.cursor = time;
  element('time').textContent = `${seconds(time)} s`;
  const current = listed.filter((event) => event.t === time);
  element('now').textContent = current.map((event) => `${event.who}: ${event.text}`).join(' · ');
  for (const [id, event] of Object.entries(destinations())) element(id).ariaDisabled = String(!event);
  for (const [number, button] of element('key-events').querySelectorAll('button').entries()) {
    button.ariaCurrent = data.keyEvents[number].t === time ? 'true' : null;
  }
  showMoment();
  showEvents(listed, moveTo);
  const span = view.to - view.from;
  if (time < view.from || time > view.to) showTimes(time - span / 2, time + span / 2);
  else drawChart();
}

/**
 * Moves the cursor to the latest of `events` that is not after `time`, or else to the first one.
 * @param {Step[]} events
 * @param {number} time
 */
function moveNear(events, time) {
  const event = events[Math.max(0, countUpTo(events, time) - 1)];
  moveTo(event?.t ?? view.cursor);
}

/**
 * @param {number} from
 * @param {number} to
 */
function showTimes(from, to) {
  const span = Math.min(data.end, Math.max(SPAN_MIN, to - from));
  view.from = Math.min(Math.max(0, from), data.end - span);
  view.to = view.from + span;
  drawChart();
}

/**
 * Zooms around a time. By default, that is the cursor if it is in view.
 * @param {number} factor
 */
function zoom(factor, at = isInView(view.cursor) ? view.cursor : (view.from + view.to) / 2) {
  showTimes(at - (at - view.from) * factor, at + (view.to - at) * factor);
}

/** @param {number} time */
function pan(time) {
  showTimes(view.from + time, view.to + time);
}

function showVerdict() {
  const { violation, requestCount } = data;
  const tone = violation ? 'bad' : 'good';
  const requests = `${requestCount.toLocaleString('en')} request${requestCount === 1 ? '' : 's'}`;
  element('title').textContent = data.title;
  element('totals').textContent = `${duration(data.end)} simulated · ${requests}`;
  element('settings').textContent = data.settings;
  Object.assign(element('badge'), { textContent: violation ? 'Failed' : 'Passed', className: `badge ${tone}` });
  element('story').hidden = !violation;
  element('to-violation').hidden = !violation;
  const verdict = Object.assign(element('verdict'), { className: `notice ${tone}` });
  if (!violation) {
    add(
      verdict,
      'p',
      'All checks passed. The timeline shows each fault, how the members reacted, and what clients saw.',
    );
    return;
  }

  const finding = `The check "${violation.oracle}" found a ${violation.class} after ${duration(violation.t)}`;
  add(verdict, 'strong', `${finding} of simulated time. ${violation.meaning}`);
  if (violation.promise) add(verdict, 'p', `Promise: ${violation.promise}`);
  add(verdict, 'pre', violation.text).tabIndex = 0;
  const earlier = data.faults.filter((fault) => fault.t <= violation.t);
  if (earlier.at(-1)?.isTrial) {
    add(verdict, 'p', 'This trial works on the final state of the main run, which the timeline shows.');
    return;
  }
  add(verdict, 'p', earlier.length > 0 ? 'The latest faults before that:' : 'No fault came before that.');
  const list = add(verdict, 'ul');
  for (const { t, until, text } of earlier.slice(-FAULTS_IN_VERDICT_MAX)) {
    add(list, 'li', `At ${(t / 1e6).toFixed(3)} s: ${text}${until > violation.t ? ' (still active)' : ''}.`);
  }
}

function showKeyEvents() {
  element('no-evidence').hidden = data.keyEvents.some((event) => event.t !== data.violation?.t);
  for (const { t, kind, who, text } of data.keyEvents) {
    const button = add(add(element('key-events'), 'li'), 'button');
    const tone = kind === 'violation' ? 'bad' : '';
    add(button, 'span', `${seconds(t)} s`, 'muted');
    add(button, 'span', who, `who ${tone}`);
    add(button, 'span', text, `what ${tone}`).title = text;
    button.addEventListener('click', () => moveTo(t));
  }
}

function connectCursor() {
  const step = (/** @type {keyof ReturnType<typeof destinations>} */ id) =>
    moveTo(destinations()[id]?.t ?? view.cursor);
  for (const id of /** @type {const} */ (['back', 'forward', 'jump-back', 'jump-forward'])) {
    element(id).addEventListener('click', () => step(id));
  }
  element('to-violation').addEventListener('click', () => moveTo(data.violation?.t ?? view.cursor));
  addEventListener('keydown', (event) => {
    const direction = event.key === 'ArrowLeft' ? 'back' : event.key === 'ArrowRight' ? 'forward' : undefined;
    if (!direction || event.target === element('filter') || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    step(event.shiftKey ? `jump-${direction}` : direction);
  });
}

function connectTimeline() {
  element('in').addEventListener('click', () => zoom(0.5));
  element('out').addEventListener('click', () => zoom(2));
  element('left').addEventListener('click', () => pan((view.from - view.to) / 2));
  element('right').addEventListener('click', () => pan((view.to - view.from) / 2));
  element('all').addEventListener('click', () => showTimes(0, data.end));
  const zoomAtPointer = (/** @type {WheelEvent} */ event) => {
    event.preventDefault();
    zoom(event.deltaY > 0 ? 1.25 : 0.8, timeAt(event.offsetX));
  };
  chart.addEventListener('wheel', zoomAtPointer, { passive: false });

  /** @type {{ x: number, time: number, hasMoved: boolean } | undefined} */
  let press;
  chart.addEventListener('pointerdown', (event) => {
    press = { x: event.offsetX, time: timeAt(event.offsetX), hasMoved: false };
    chart.setPointerCapture(event.pointerId);
  });
  chart.addEventListener('pointermove', (event) => {
    if (press) {
      press.hasMoved ||= Math.abs(event.offsetX - press.x) > CLICK_DISTANCE_MAX;
      if (press.hasMoved) pan(press.time - timeAt(event.offsetX));
      return;
    }
    const about = describeAt(event.offsetX, event.offsetY);
    if (about) element('hint').textContent = about;
  });
  chart.addEventListener('pointerup', () => {
    if (press && !press.hasMoved) moveNear(data.events, press.time);
    press = undefined;
  });
  chart.addEventListener('pointercancel', () => (press = undefined));
  addEventListener('resize', drawChart);
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => {
    drawLegend();
    drawChart();
  });
}

function connectFilters() {
  const connect = (/** @type {HTMLElement} */ control, /** @type {(input: HTMLInputElement) => void} */ adopt) =>
    control.addEventListener('input', () => {
      adopt(/** @type {HTMLInputElement} */ (control));
      applyFilters();
    });
  for (const [member, name] of data.lanes.entries()) {
    if (!view.members.has(member)) continue;
    const label = add(element('members'), 'label', '', 'check');
    const box = Object.assign(add(label, 'input'), { type: 'checkbox', checked: true });
    label.append(name);
    connect(box, ({ checked }) => (checked ? view.members.add(member) : view.members.delete(member)));
  }
  connect(element('messages'), ({ checked }) => (view.showsMessages = checked));
  connect(Object.assign(element('brief'), { checked: view.isBrief }), ({ checked }) => (view.isBrief = checked));
  connect(element('filter'), ({ value }) => (view.filter = value.toLowerCase()));
}

/** Shows the time from the opening to the violation, with a margin. A run that has passed is shown whole. */
function showOpening() {
  if (data.violation) {
    const from = Math.min(data.opening, data.violation.t);
    const to = Math.max(data.opening, data.violation.t);
    const span = Math.max(OPENING_SPAN_MIN, 1.25 * (to - from));
    showTimes(to - 0.92 * span, to + 0.08 * span);
  }
  moveNear(data.events, data.opening);
}

showVerdict();
showKeyEvents();
drawLegend();
showEntryLegend();
connectCursor();
connectTimeline();
connectFilters();
applyFilters();
showOpening();
