// Tests the Cluster page on members that have --enable-console.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, see, visit } from './browser.js';
import { enableAuth, eventually, freeUrls, startCluster, startSite } from './servers.js';

const browser = await launch();
after(() => browser.close());

test('the page shows members, load, alarms and failures', async (t) => {
  // The second member allows no origin by itself, and the third does not serve the console.
  const flags = [[], ['--cors=http://other.test'], ['--enable-console=false']];
  const { members, stop } = await startCluster(['a', '<b>b', 'c'], (index) => flags[index]);
  t.after(stop);
  await visit(browser, members[0].console, async (page) => {
    await see(page, '.tiles', '3 of 3 members serving');
    assert.equal(await page.getByRole('link', { name: 'Playground' }).count(), 0);
    for (const member of members) {
      const { header, leader } = await member.call('maintenance/status');
      const role = leader === header.member_id ? 'Leader' : 'Follower';
      await see(page, '.members tr', `${member.name}${BigInt(header.member_id).toString(16)}${role}${member.url}`);
    }
    const writes = page.getByRole('region', { name: 'Throughput' }).locator('dd').first();
    await eventually(async () => (await members[2].put('k', 'v')) && parseFloat(await writes.innerText()) > 0);
    await see(page, '.legend', /Write p99[\d.]+ m?s/);
    await members[0].put('<i>/large', 'v'.repeat(2000));
    const { header } = await members[2].call('maintenance/alarm');
    await members[0].call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'NOSPACE', memberID: header.member_id });
    await see(page, '.notice', 'NOSPACE alarm on c');
    await see(page, '.usage tr', /^<i>\/12.1 kB0 B$/);
    await members[0].call('kv/deleterange', { key: btoa('<i>/large') });
    await press(page, 'Refresh');
    await see(page, '.usage tr', /^<i>\/00 B2.1 kB$/);
    await members[0].call('quorate/quota/set', { prefix: btoa('<i>/'), limit_bytes: 8192 });
    await press(page, 'Refresh');
    await see(page, '.usage tr', /^<i>\/00 B2.1 kB8.2 kB$/);
    await checkAccessibility(page);
    await members[0].call('maintenance/alarm', { action: 'DEACTIVATE', alarm: 'NOSPACE', memberID: header.member_id });

    await press(page, 'Switch between light and dark');
    await page.reload();
    await see(page, '#health', 'Healthy');
    assert.equal(await page.evaluate(() => getComputedStyle(document.body).colorScheme), 'dark');

    await members[2].kill();
    await see(page, '.members', 'Unreachable');
    await see(page, '#health', 'Degraded');
    await members[1].kill();
    await page.getByRole('link', { name: 'Keys' }).click();
    await see(page, '.banner', 'No leader is known');
    await see(page, '.listing', '1 key');
    await members[0].kill();
    await see(page, '.banner', 'no connection');
  });
});

test('a client URL that leads to another server gets no token and is no outage', async (t) => {
  const requests = [];
  const stranger = await startSite((request, response) => {
    requests.push(`${request.method} ${request.url} ${request.headers.authorization}`);
    response.setHeader('access-control-allow-origin', '*').end('etcd_server_id{server_id="1"} 1\n');
  });
  const advertised = [[], [`--advertise-client-urls=http://127.0.0.1:${stranger.port}`]];
  const { members, stop } = await startCluster(['a', 'b'], (index) => advertised[index]);
  t.after(() => Promise.all([stop(), stranger.stop()]));
  await enableAuth(members[0]);
  await visit(browser, members[0].console, async (page) => {
    await logIn(page, 'root', 'pw');
    await see(page, '.members', /No data.*another server answers at this URL/);
    await see(page, '#health', 'Available');
  });
  assert.deepEqual([...new Set(requests)], ['GET /metrics undefined']);
});

test('the console works over TLS, where the browser uses HTTP/2', async (t) => {
  const secure = (await freeUrls(2)).map((url) => url.replace('http', 'https'));
  const { members, stop } = await startCluster(['a', 'b'], (index, url) => [
    '--auto-tls',
    `--listen-client-urls=${url},${secure[index]}`,
    `--advertise-client-urls=${secure[index]}`,
  ]);
  t.after(stop);
  await enableAuth(members[0]);
  const use = async (page) => {
    assert.equal(await page.evaluate(() => performance.getEntriesByType('navigation')[0].nextHopProtocol), 'h2');
    await logIn(page, 'root', 'pw');
    await see(page, '.tiles', '2 of 2 members serving');
    await page.getByRole('link', { name: 'Keys' }).click();
    await see(page, '.badge', 'Live');
    await press(page, 'New key');
    await page.getByLabel('Key', { exact: true }).fill('secure');
    for (const action of ['Review', 'Create']) await press(page, action);
    await see(page, '.changes', 'secure');
  };
  await visit(browser, `${secure[0]}/console/`, use, { ignoreHTTPSErrors: true });
});
