// Tests the simulator's report.html. The tests need the simulator, and no server.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';

import { checkAccessibility, launch, press, screenshot, see, visit } from './browser.js';
import { startSite } from './servers.js';

/** A key that tries to become markup. */
const KEY = '</script><b>k';
/** The protobuf encoding of a put of the value `v`. */
const PUT = Buffer.from(`\x0a${String.fromCharCode(KEY.length)}${KEY}\x12\x01v`).toString('hex');

/** A quick cluster, so that only a scenario's faults disturb it, whatever the seed draws. */
const CLUSTER = `
set members=3
set duration=10s
set fault-classes=none
set late-start=off
set heartbeat=50ms
set election=300ms
set network-delay=1ms
set network-jitter=1ms
set sync-latency=1ms
set apply-latency=100us
set restore-latency=1ms
set drills=off
`;
/** Members that do not sync lose an acknowledged put. */
const LOST_WRITE = `
set auth=off
set quota-bytes=off
set proxy=off
set clients-follow=script
2s ask client=0 member=m2 patience=1s Put=${PUT}
2.5s blackout down=200ms
`;
/** Nothing fails, but m2 misses writes and m3 loses its disk. */
const CUT_OFF = `
set client-pause=50ms
2s partition member=m2 span=3s
7s wipe member=m3 down=500ms
`;

const directory = mkdtempSync(join(tmpdir(), 'quorate-report-'));
let browser, site, failed, passed;

/** Runs `scenario` with the first seed that exits with `status`. Returns the output, and the URL of the report. */
function simulate(name, scenario, status, flags) {
  const schedule = join(directory, `${name}.txt`);
  writeFileSync(schedule, CLUSTER + scenario);
  let run;
  for (let seed = 1; seed <= 10 && run?.status !== status; seed++) {
    const files = ['--schedule', schedule, '--report', join(directory, name)];
    run = spawnSync(process.env.SIM_BIN, ['--seed', seed, ...files, ...flags], { encoding: 'utf8', timeout: 120_000 });
  }
  assert.equal(run.status, status, run.stdout + run.stderr);
  return { output: run.stdout, url: `http://127.0.0.1:${site.port}/${name}` };
}

before(async () => {
  site = await startSite((request, response) => {
    if (!['/failed', '/passed'].includes(request.url)) return response.writeHead(404).end();
    response.setHeader('content-type', 'text/html').end(readFileSync(join(directory, request.url)));
  });
  failed = simulate('failed', LOST_WRITE, 1, ['--unsafe-no-fsync']);
  passed = simulate('passed', CUT_OFF, 0, ['--at', '4s']);
  browser = await launch();
});
after(async () => {
  await browser?.close();
  site.stop();
  rmSync(directory, { recursive: true });
});

const cursor = async (page) => parseFloat(await page.locator('#time').innerText());
const texts = (page, selector) => page.locator(selector).allTextContents();
const keyEvent = (page, hasText) => page.locator('#key-events button', { hasText }).first();
const drawn = async (page, what) => Number(await page.locator('#chart').getAttribute(`data-${what}`));

/** Returns the first and the last second that the timeline shows. */
async function range(page) {
  return (await page.locator('#range').innerText()).match(/[\d.]+/g).map(Number);
}

/** Returns the point of the timeline that shows `second` in the lane of `member`. */
function pointOf(page, second, member) {
  return page.evaluate(
    ([time, name]) => {
      const lane = boxes.find((box) => box.about.includes(`s, ${name}: `));
      return { x: xOf(time), y: lane.top + lane.height / 2 };
    },
    [second * 1e6, member],
  );
}

test('a report opens at the request that is lost, and shows what the crash destroyed', () =>
  visit(browser, failed.url, async (page) => {
    await see(page, '#verdict', 'an acknowledged write is missing');
    assert.equal(await cursor(page), 2);
    await see(page, '#events tr.marked[aria-current]', `asks m2: put ${KEY} v`);

    await keyEvent(page, 'answers client 0').click();
    await see(page, '#logs tr.marked .entry.applied.unsynced', `put ${KEY} v`);
    await screenshot(page, 'report-acknowledged');

    await keyEvent(page, 'destroys').click();
    assert.equal(await cursor(page), 2.5);
    assert.deepEqual(await texts(page, '.member .badge'), ['down', 'down', 'down']);
    assert.deepEqual(await texts(page, '#logs tr.marked .destroyed code'), Array(3).fill(`put ${KEY} v`));
    await see(page, '.member', /The crash at 2.500 s destroys the committed entr/);
    await see(page, '#active-faults', 'All members lose power');
    assert.equal(await page.locator('main b:not(.legend b)').count(), 0, 'the key has become markup');
    await checkAccessibility(page);

    await press(page, 'Go to violation');
    await see(page, '#events tr.bad[aria-current]', 'an acknowledged write is missing');
    assert.equal(await page.locator('#logs .entry', { hasText: KEY }).count(), 0);
  }));

test('buttons and arrow keys step forwards, and back to the same state', () =>
  visit(browser, failed.url, async (page) => {
    const state = async () => [await cursor(page), await page.locator('#logs').innerText()];
    const visited = [await state()];
    while (!(await page.locator('#logs tr.marked .applied').count())) {
      await (visited.length % 2 ? page.keyboard.press('ArrowRight') : press(page, 'Forward →'));
      visited.push(await state());
      assert.ok(visited.at(-1)[0] > visited.at(-2)[0]);
    }
    assert.ok(new Set(visited.map(([, logs]) => logs)).size >= 3, 'the put is appended, committed and applied');
    for (const [number, expected] of visited.toReversed().slice(1).entries()) {
      await (number % 2 ? page.keyboard.press('ArrowLeft') : press(page, '← Back'));
      assert.deepEqual(await state(), expected);
    }

    await page.keyboard.press('Shift+ArrowRight');
    await see(page, '#events tr.marked[aria-current]', 'receives from client 0');
    await press(page, 'Jump back');
    assert.equal(await cursor(page), 2);
    await page.getByLabel('Filter').press('ArrowRight');
    assert.equal(await cursor(page), 2, 'the arrow keys belong to the text field');
  }));

test('a click on the timeline or on an event moves the cursor, and a drag does not', () =>
  visit(browser, failed.url, async (page) => {
    await press(page, 'Whole run');
    await page.locator('#chart').click({ position: await pointOf(page, 2.6, 'm1') });
    assert.ok((await cursor(page)) >= 2.5 && (await cursor(page)) <= 2.62);
    await see(page, '.member', 'down');

    const row = page.locator('#events tr.future').first();
    const time = Number(await row.locator('td').first().innerText());
    await row.click();
    assert.equal(await cursor(page), time);

    await press(page, 'Zoom in');
    const [from] = await range(page);
    const chart = page.locator('#chart');
    await chart.dragTo(chart, { sourcePosition: { x: 600, y: 60 }, targetPosition: { x: 400, y: 60 } });
    assert.ok((await range(page))[0] > from);
    assert.equal(await cursor(page), time);

    await press(page, 'Whole run');
    await page.locator('#chart').click({ position: { x: 1, y: 60 } });
    assert.equal(await page.locator('#back').getAttribute('aria-disabled'), 'true', 'no event precedes the first');
  }));

test('a member that accepts no entries looks stuck, as it does in the text of --at', () =>
  visit(browser, passed.url, async (page) => {
    await see(page, '#badge', 'Passed');
    assert.deepEqual(await texts(page, '.member .badge'), ['healthy', 'stuck', 'healthy']);
    assert.match(passed.output, /^condition +healthy +stuck +healthy$/m);
    const [reason] = await texts(page, '.member.bad .note');
    assert.ok(passed.output.includes(`m2: ${reason}`), reason);
    const indexes = (await texts(page, '#logs tbody th')).map((text) => text.replace('≠ ', ''));
    assert.deepEqual(indexes, passed.output.match(/(?<=^ +)\d+(?= {2})/gm));
    await screenshot(page, 'report-stuck');

    const colorAt = async (second) => {
      const { x, y } = await pointOf(page, second, 'm2');
      await page.locator('#chart').hover({ position: { x, y } });
      return page.evaluate(([left, top]) => [...pen.getImageData(left, top, 1, 1).data], [x, y]);
    };
    await page.evaluate(() => showTimes(0, 10e6));
    const [red, green] = await colorAt(4.6);
    assert.ok(red > green + 40, 'a stuck member is red');
    await see(page, '#hint', /m2: Stuck.*no entry after index/);
    await page.locator('#chart').click({ position: await pointOf(page, 7.2, 'm3') });
    await see(page, '.member', /destroys .*entries 1 to/);
    assert.ok(await page.evaluate(() => data.spans[2].some((span) => span.condition === 'recovering')));
  }));

test('the timeline zooms and pans, and the filters select events', () =>
  visit(browser, failed.url, async (page) => {
    const span = async () => (await range(page)).reduce((from, to) => to - from);
    await press(page, 'Whole run');
    const whole = await span();
    assert.equal(await drawn(page, 'messages'), 0, 'messages need a zoom');
    await press(page, 'Zoom in');
    await press(page, 'Zoom in');
    assert.ok(Math.abs(4 * (await span()) - whole) < 0.01);
    const [from] = await range(page);
    await press(page, 'Later');
    assert.ok((await range(page))[0] > from);
    await press(page, 'Earlier');
    assert.equal((await range(page))[0], from);
    await press(page, 'Zoom out');
    assert.ok(Math.abs(2 * (await span()) - whole) < 0.01);
    while ((await span()) > 0.5) await press(page, 'Zoom in');

    const messages = await drawn(page, 'messages');
    assert.ok(messages > 0);
    await page.getByLabel('m1').uncheck();
    assert.ok((await drawn(page, 'lanes')) === 2 && (await drawn(page, 'messages')) < messages);
    assert.deepEqual(await texts(page, '.member strong'), ['m2', 'm3']);
    assert.ok(!(await texts(page, '#events td:nth-child(2)')).includes('m1'));
    await page.getByLabel('messages', { exact: true }).uncheck();
    assert.equal(await drawn(page, 'messages'), 0);
    assert.ok(!(await page.locator('#events').innerText()).includes('sends to'));

    await page.getByLabel('Filter').fill('PUT <');
    const rows = await texts(page, '#events tr');
    assert.ok(rows.length > 0 && rows.every((row) => row.includes(KEY)), rows.join('\n'));
    await page.getByLabel('Filter').fill('no such thing');
    assert.deepEqual(await texts(page, '#events tr'), []);
  }));
