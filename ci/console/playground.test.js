// Tests the console under `quorate dev`.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, see, visit } from './browser.js';
import { base64, enableAuth, startCluster, startDev, startSite } from './servers.js';

const [browser, dev] = await Promise.all([launch(), startDev()]);
after(() => Promise.all([browser.close(), dev.stop()]));

test('the playground injects each fault and shows the recovery', async () => {
  await visit(browser, `${dev.console}#/playground`, async (page) => {
    const row = (name) => `[data-member=${name}]`;
    const leader = async () => {
      await see(page, '#health', 'Healthy');
      return page.locator('[data-member]', { hasText: /Leader/ }).getAttribute('data-member');
    };
    const replaced = (name) => see(page, `[data-member]:not(${row(name)})`, /Leader/);
    await page.getByLabel('Test writes').click();
    await page.locator('.lane').last().locator('.good').first().waitFor();

    let name = await leader();
    await press(page, 'Kill the leader');
    await see(page, row(name), 'Stopped');
    await replaced(name);
    await checkAccessibility(page);
    await press(page, `Restart ${name}`);

    name = await leader();
    await press(page, `Partition ${name}`);
    await replaced(name);
    await see(page, row(name), /No leader.*lag [1-9]/);
    await press(page, `Heal ${name}`);

    name = await leader();
    await press(page, `Pause ${name}`);
    await replaced(name);
    await see(page, '.events', `${name} is paused`);
    await press(page, `Resume ${name}`);

    name = await leader();
    await press(page, `Wipe ${name}`);
    await press(page, 'Wipe');
    await see(page, '.events .action', `Deleted the data of ${name}`);
    await replaced(name);
    await leader();

    for (const member of ['m1', 'm2', 'm3']) await press(page, `Kill ${member}`);
    await see(page, '#health', 'Unreachable');
    await press(page, 'Wipe m1');
    await press(page, 'Wipe');
    await see(page, '#toast', 'The action failed');
    await press(page, 'Recover all');
    await see(page, '.events .action span', /^Restarted m2$/);
    await leader();
  });
});

test('members whose metrics cannot be read keep their roles', async () => {
  await visit(browser, dev.console, async (page) => {
    await page.route('**/metrics', (route) => route.abort());
    await page.reload();
    await see(page, '.tiles', '3 of 3 members serving');
  });
});

test('the Keys page follows changes while the members fail in turn', async () => {
  await visit(browser, `${dev.console}#/keys?prefix=failover/`, async (page) => {
    await see(page, '.badge', 'Live');
    for (const [index, name] of ['m1', 'm2'].entries()) {
      await see(page, '#health', 'Healthy');
      await fetch(`${dev.origin}/playground/members/${name}/pause`, { method: 'POST' });
      await see(page, '#health', 'Degraded');
      await dev.members[2].put(`failover/${index}`, 'v');
      await see(page, '.changes', `failover/${index}`);
      await see(page, '.listing footer', `${index + 1} key`);
      await fetch(`${dev.origin}/playground/recover`, { method: 'POST' });
    }
    assert.deepEqual(await page.locator('.changes code:not(.preview)').allTextContents(), ['failover/1', 'failover/0']);
  });
});

test('another site cannot trigger an action, write, read or frame the console', async (t) => {
  const site = await startSite((_, response) => response.setHeader('content-type', 'text/html').end('<body>'));
  // The same requests must succeed on a member that allows all origins. Otherwise this test would prove nothing.
  const control = await startCluster(['open'], () => ['--enable-console=false', '--cors=*']);
  const page = await browser.newPage();
  t.after(() => Promise.all([page.close(), site.stop(), control.stop()]));
  const put = JSON.stringify({ key: base64('forged'), value: base64('v') });
  const send = (url) =>
    page.evaluate(
      ([to, body]) =>
        fetch(to, { method: 'POST', mode: 'no-cors', body }).then(
          (it) => it.status,
          () => 0,
        ),
      [url, put],
    );
  const read = (url) =>
    page.evaluate(
      (to) =>
        fetch(to).then(
          () => true,
          () => false,
        ),
      url,
    );
  const connect = (url) =>
    page.evaluate(
      (to) =>
        new Promise((resolve) => {
          Object.assign(new WebSocket(to), { onopen: () => resolve(true), onerror: () => resolve(false) });
        }),
      `${url.replace('http', 'ws')}/v3/watch`,
    );

  await page.goto(`http://other.test:${site.port}/`);
  for (const [url, isOpen] of [
    [control.members[0].url, true],
    [dev.members[0].url, false],
    [`${dev.origin}/members/m1`, false],
  ]) {
    await send(`${url}/v3/kv/put`);
    assert.deepEqual([await read(`${url}/metrics`), await connect(url)], [isOpen, isOpen], url);
  }
  await send(`${dev.origin}/playground/members/m1/kill`);
  for (const url of [dev.console, `${dev.members[0].url}/console/`]) {
    await page.setContent(`<iframe src="${url}"></iframe>`);
    assert.equal(await page.frames()[1].locator('#main').count(), 0, url);
  }
  // After DNS rebinding, the other site's own name leads to the server.
  for (const [url, path] of [
    [dev.origin, '/playground/members/m1/kill'],
    [dev.members[0].url, '/v3/kv/put'],
  ]) {
    await page.goto(`${url.replace('127.0.0.1', 'other.test')}/version`);
    assert.ok([0, 421].includes(await send(path)), url);
  }
  assert.ok(await control.members[0].get('forged'));
  assert.equal(await dev.members[0].get('forged'), undefined);
  assert.deepEqual(
    (await dev.processes()).map((it) => it.state),
    ['running', 'running', 'running'],
  );
});

test('the relay uses the login of the user, and the playground works without one', async () => {
  const [member] = dev.members;
  await member.put('secret', 'hidden');
  await enableAuth(member, ['nobody']);
  await visit(browser, `${dev.console}#/keys?key=secret`, async (page) => {
    await logIn(page, 'nobody', 'pw');
    await see(page, '.detail', 'permission denied');
    await see(page, '#health', 'Healthy');
    await press(page, 'Log out');
    await logIn(page, 'root', 'pw');
    await see(page, '.value pre', 'hidden');
    await press(page, 'Log out');
    await page.getByRole('link', { name: 'Playground' }).click();
    await press(page, 'Kill m1');
    await see(page, '[data-member=m1]', 'Stopped');
    await page.getByRole('link', { name: 'Keys' }).click();
    await logIn(page, 'root', 'pw');
    await see(page, '.listing', 'secret');
  });
});
