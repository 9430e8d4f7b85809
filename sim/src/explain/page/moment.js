// Shows the moment at the cursor: the members with their logs, and the events around it.

/* exported showMoment, showEvents, showEntryLegend */

/** The table of events has this many rows before the cursor, and as many after it. */
const EVENTS_AROUND = 100;

/** @type {Record<string, string>} */
const STAGE_TONES = { committed: 'info', applied: 'good', destroyed: 'bad' };
/** @type {Record<string, string>} */
const EVENT_TONES = { fault: 'warn', log: 'info', violation: 'bad' };

function showMoment() {
  const step = data.events[countUpTo(data.events, view.cursor) - 1];
  const [cardNumbers, rowNumbers, faults] = step ? data.moments[step.moment] : [[], [], []];
  const cards = cardNumbers.map((number) => data.cards[number]);
  const members = [...cards.keys()].filter((it) => view.members.has(it) && cards[it].condition !== 'absent');
  element('moment').style.setProperty('--members', String(members.length));

  element('active-faults').replaceChildren();
  faults.forEach((fault) => add(element('active-faults'), 'span', fault, 'badge warn'));

  const table = element('logs');
  table.replaceChildren();
  const head = add(add(table, 'thead'), 'tr');
  add(head, 'th', 'Index');
  members.forEach((member) => addCard(add(head, 'th'), cards[member]));
  const body = add(table, 'tbody');
  let next = 1;
  for (const row of rowNumbers.map((number) => data.rows[number])) {
    if (row.index !== next) add(add(body, 'tr', '', 'gap'), 'td', '⋮');
    next = row.index + 1;
    const line = add(body, 'tr');
    line.classList.toggle('marked', row.isMarked);
    line.classList.toggle('differs', row.differs);
    add(line, 'th', `${row.differs ? '≠ ' : ''}${row.index}`);
    for (const number of members.map((member) => row.cells[member])) {
      const place = add(line, 'td');
      if (number !== null) addEntry(place, data.cells[number]);
    }
  }
}

/**
 * @param {Element} parent
 * @param {Card} card
 */
function addCard(parent, card) {
  const tone = CONDITIONS[card.condition];
  const box = add(parent, 'div', '', `member ${tone}`);
  box.classList.toggle('marked', card.isMarked);
  const title = add(box, 'div', '', 'title');
  add(title, 'strong', card.name);
  add(title, 'span', card.condition, `badge ${tone}`);
  add(box, 'p', card.role || 'has not started', card.role.startsWith('leader') ? 'leads' : '');
  const facts = add(box, 'dl');
  const addFact = (/** @type {string} */ name, /** @type {string | number} */ value, className = '') => {
    add(facts, 'dt', name);
    add(facts, 'dd', String(value), className);
  };
  if (card.isVoteSynced) addFact('vote', card.vote || 'none');
  else addFact('vote', `${card.vote}, not synced`, 'warn');
  addFact('synced', card.synced);
  addFact('committed', card.committed);
  addFact('applied', card.applied);
  add(box, 'p', card.state, 'muted');
  if (card.reason) add(box, 'p', card.reason, 'note');
  if (card.loss) add(box, 'p', card.loss, 'note bad');
}

/**
 * @param {Element} parent
 * @param {Cell} cell
 */
function addEntry(parent, { stage, term, text, isSynced, differs, isMarked }) {
  const entry = add(parent, 'div', '', `entry ${stage} ${STAGE_TONES[stage] ?? ''}`);
  const isUnsynced = !isSynced && stage !== 'destroyed';
  entry.classList.toggle('unsynced', isUnsynced);
  entry.classList.toggle('differs', differs);
  entry.classList.toggle('marked', isMarked);
  if (text) add(entry, 'span', `t${term}`);
  add(entry, 'code', text || '(snapshot)');
  if (isUnsynced) add(entry, 'span', 'not synced', 'warn');
  entry.title = text ? `${text}\nTerm ${term}, ${stage}, ${isSynced ? 'synced' : 'not synced'}` : stage;
}

function showEntryLegend() {
  const legend = add(element('entry-legend'), 'div');
  add(legend, 'b', 'Entries (t is the term)');
  add(legend, 'span', 'not synced', 'entry unsynced');
  add(legend, 'span', 'synced', 'entry');
  Object.entries(STAGE_TONES).forEach(([stage, tone]) => add(legend, 'span', stage, `entry ${stage} ${tone}`));
  add(legend, 'span', 'compacted', 'entry compacted');
  add(legend, 'span', 'differs from the newest log', 'entry differs');
}

/**
 * @param {Step[]} events The events that pass the filters.
 * @param {(time: number) => void} moveTo
 */
function showEvents(events, moveTo) {
  const past = countUpTo(events, view.cursor);
  const body = element('events');
  body.replaceChildren();
  let latest;
  for (const event of events.slice(Math.max(0, past - EVENTS_AROUND), past + EVENTS_AROUND)) {
    if (event.omitted) {
      const text = `${event.omitted} events are left out. To see them, write the report with --at ${seconds(event.t)}s.`;
      add(add(body, 'tr'), 'td', text).colSpan = 3;
    }
    const row = add(body, 'tr', '', EVENT_TONES[event.kind]);
    row.classList.toggle('marked', event.mark !== undefined);
    row.classList.toggle('future', event.t > view.cursor);
    if (event.t === view.cursor) row.ariaCurrent = 'true';
    if (event.t <= view.cursor) latest = row;
    [seconds(event.t), event.who, event.text].forEach((text) => add(row, 'td', text));
    row.addEventListener('click', () => moveTo(event.t));
  }
  // The past explains the present, so it gets most of the room.
  const list = element('event-list');
  list.scrollTop = latest ? latest.offsetTop + latest.offsetHeight - 0.7 * list.clientHeight : 0;
}
