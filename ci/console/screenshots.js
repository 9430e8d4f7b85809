// Saves screenshots of each page under `quorate dev`. ci/docs/pictures.sh puts one of them into the manual.

import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { launch, press, see, visit } from './browser.js';
import { startDev } from './servers.js';

const [browser, dev] = await Promise.all([launch(), startDev()]);
const [member] = dev.members;

async function save(page, name) {
  const shoot = (variant) => page.screenshot({ path: join(process.argv[2], `${name}-${variant}.png`), fullPage: true });
  await page.mouse.move(0, 0);
  await shoot('light');
  await page.emulateMedia({ colorScheme: 'dark' });
  await shoot('dark');
  await page.emulateMedia({ colorScheme: 'light' });
  const size = page.viewportSize();
  await page.setViewportSize({ width: 375, height: 740 });
  await shoot('phone');
  await page.setViewportSize(size);
}

const { ID: lease } = await member.call('lease/grant', { TTL: 600 });
await member.fill(240, (at) => [`/app/${['jobs', 'sessions', 'users'][(at % 7) % 3]}/${at}`, 'v']);
for (const name of ['feature-flags', 'leader', 'log-level', 'motd', 'schema-version']) {
  await member.put(`/app/${name}`, 'on');
}
for (const replicas of [2, 3, 5]) {
  await member.put('/app/config', JSON.stringify({ replicas, region: 'eu-west', tls: true }), { lease });
}
await member.call('auth/role/add', { name: 'app' });
await member.call('auth/role/grant', { name: 'app', perm: { key: btoa('/app/'), range_end: btoa('/app0') } });
await member.call('auth/user/add', { name: 'ann', options: { no_password: true } });
await member.call('auth/user/grant', { user: 'ann', role: 'app' });

await visit(
  browser,
  `${dev.console}#/playground`,
  async (page) => {
    await see(page, '#health', 'Healthy');
    await page.getByLabel('Test writes').click();
    await sleep(20_000);
    await press(page, 'Kill the leader');
    await sleep(12_000);
    await press(page, 'Recover all');
    await sleep(14_000);
    await page
      .locator('[data-member]', { hasText: /Leader/ })
      .getByText('Partition')
      .click();
    await sleep(16_000);
    await save(page, 'playground');
    await page.getByRole('link', { name: 'Cluster' }).click();
    await see(page, '.findings', 'Advice');
    await save(page, 'cluster');
    await fetch(`${dev.origin}/playground/recover`, { method: 'POST' });
    await see(page, '#health', 'Healthy');
    await page.goto(`${dev.console}#/keys?prefix=/app/&key=/app/config`);
    await see(page, '.badge', 'Live');
    await member.put('/app/jobs/7', 'done');
    await member.put('/app/sessions/4f', Buffer.from([8, 1, 18, 4, 255, 0]));
    await member.call('kv/deleterange', { key: btoa('/app/motd') });
    await see(page, '.changes', 'motd');
    await save(page, 'keys');
    await page.goto(`${dev.console}#/leases?id=${BigInt(lease).toString(16)}`);
    await see(page, '.detail', /s left.*Attached/);
    await save(page, 'leases');
    await page.getByRole('link', { name: 'Users' }).click();
    await see(page, '.names', 'the prefix');
    await save(page, 'users');
    await page.goto(`${dev.console}#/keys?prefix=/app/&key=/app/config`);
    await see(page, '.facts', 'Version');
    await press(page, 'Edit');
    await see(page, 'dialog', 'Edit key');
    await save(page, 'edit');
  },
  { viewport: { width: 1200, height: 760 } },
);
await Promise.all([browser.close(), dev.stop()]);
