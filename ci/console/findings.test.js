// Tests that the Cluster page shows the findings of `quoratectl doctor`.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, see, visit } from './browser.js';
import { enableAuth, eventually, freeUrls, startCluster, startDev } from './servers.js';

const browser = await launch();
const directory = mkdtempSync(join(tmpdir(), 'quorate-findings-'));
after(() => browser.close().then(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 })));

const quoratectl = (...words) => spawnSync(process.env.QUORATECTL, words, { env: {}, encoding: 'utf8' }).stdout;

/** Waits until the page and `doctor` have the same findings, and these are of the given `kinds`. */
function agree(page, flags, kinds) {
  return eventually(async () => {
    // A busy machine is slow at random moments.
    const { findings } = JSON.parse(quoratectl('doctor', '-w', 'json', ...flags));
    const expected = findings.filter(({ kind }) => !kind.startsWith('slow-'));
    await press(page, 'Check again');
    await see(page, '[aria-label=Findings]', 'Checked at');
    assert.deepEqual(
      await page.locator('.findings li:not([data-kind^=slow-])').allTextContents(),
      expected.map(({ subject, problem, advice }) => `${subject}: ${problem}Advice: ${advice}`),
    );
    assert.deepEqual([...new Set(expected.map(({ kind }) => kind))].sort(), kinds);
    return true;
  });
}

test('the page and doctor report the same problems and advice', async (t) => {
  const archive = (index) => [`--archive=${join(directory, 'archive')}`, `--archive-retention=${index < 2 ? 7 : 9}d`];
  const { members, stop } = await startCluster(['a', 'b', '<b>c'], archive);
  t.after(stop);
  const flags = [`--endpoints=${members[0].url}`];
  await visit(browser, members[0].console, async (page) => {
    await see(page, '.findings', 'has --archive-retention');
    await see(page, '.findings footer', 'writes the archive');
    const { header } = await members[1].call('maintenance/alarm');
    await members[0].call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'NOSPACE', memberID: header.member_id });
    // The card notices the alarm by itself.
    await see(page, '.findings', 'b: the NOSPACE alarm is active');
    await members[2].kill();
    await agree(page, flags, ['alarm', 'archive', 'silent']);
    await checkAccessibility(page);
  });
});

test('the checks need a login, and report certificates and members without a leader', async (t) => {
  const [pki, secure] = [join(directory, 'pki'), (await freeUrls(2)).map((url) => url.replace('http', 'https'))];
  quoratectl('cert', 'create', pki, 'm=127.0.0.1', '--days=10');
  const { members, stop } = await startCluster(['a', 'b'], (index, url) => [
    `--cert-file=${pki}/members/m/server.crt`,
    `--key-file=${pki}/members/m/server.key`,
    `--listen-client-urls=${url},${secure[index]}`,
    `--advertise-client-urls=${secure[index]}`,
  ]);
  t.after(stop);
  await enableAuth(members[0], ['ann']);
  for (const headers of [{}, { authorization: 'wrong.1' }]) {
    for (const route of ['doctor', 'decode']) {
      const response = await fetch(members[0].console + route, { method: 'POST', headers, body: '[]' });
      assert.match(await response.text(), /user name is empty|invalid auth token/);
    }
  }
  const flags = [`--endpoints=${secure[0]}`, `--cacert=${pki}/ca/ca.crt`, '--user=root:pw'];
  const use = async (page) => {
    await logIn(page, 'ann', 'pw');
    await agree(page, flags, ['certificate', 'even-voters']);
    await members[1].kill();
    await see(page, '.findings', 'b: refuses connections');
    await see(page, '.findings', 'a: has no leader');
  };
  await visit(browser, `${secure[0]}/console/`, use, { ignoreHTTPSErrors: true });
});

test('a member that only the browser cannot reach is not called down', async (t) => {
  const { members, stop } = await startCluster(['a', 'b', 'c']);
  t.after(stop);
  await visit(browser, members[0].console, async (page) => {
    await page.route(`${members[1].url}/**`, (route) => route.abort());
    await see(page, '.findings [data-kind=unchecked]', 'b: was not checked');
    assert.equal(await page.locator('.findings [data-kind=silent]').count(), 0);
  });
});

test('the findings follow the faults of quorate dev', async (t) => {
  const dev = await startDev();
  t.after(dev.stop);
  const flags = [`--endpoints=${dev.members[0].url}`];
  await visit(browser, dev.console, async (page) => {
    await agree(page, flags, []);
    const { name } = (await dev.processes())[2];
    await fetch(`${dev.origin}/playground/members/${name}/kill`, { method: 'POST' });
    await see(page, '.findings', `${name}: refuses connections`);
  });
});
