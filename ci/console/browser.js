// Drives headless Chromium.

import assert from 'node:assert/strict';
import { join } from 'node:path';

import axe from 'axe-core';
import { chromium } from 'playwright-core';

/** Starts a browser in which `other.test` resolves to the loopback address, and no other name resolves. */
export function launch() {
  const args = [
    '--host-resolver-rules=MAP other.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
    '--no-proxy-server',
  ];
  return chromium.launch({ executablePath: process.env.CHROMIUM, args });
}

/**
 * Opens `url` in a new profile and runs `use` on the page. It fails if the page throws, violates its content security
 * policy, or requests anything from another host.
 */
export async function visit(browser, url, use, options = {}) {
  const context = await browser.newContext({
    viewport: { width: 1280, height: 800 },
    reducedMotion: 'reduce',
    ...options,
  });
  context.setDefaultTimeout(Number(process.env.CONSOLE_TIMEOUT_MS ?? 60_000));
  const [page, problems] = [await context.newPage(), []];
  page.on('pageerror', (error) => problems.push(error.stack));
  page.on(
    'console',
    (message) => /Content Security Policy|Trusted/.test(message.text()) && problems.push(message.text()),
  );
  page.on(
    'request',
    (request) => /^(blob:)?https?:\/\/127\.0\.0\.1:/.test(request.url()) || problems.push(request.url()),
  );
  if (process.env.CONSOLE_SOURCE) {
    await page.route(/\/console\/[\w-]+\.(js|css)$/, (route) =>
      route.fulfill({ path: join(process.env.CONSOLE_PAGE, route.request().url().split('/').pop()) }),
    );
  }
  try {
    await page.goto(url);
    await use(page);
  } catch (error) {
    console.error(problems, await page.locator('body').innerText());
    throw error;
  } finally {
    await context.close();
  }
  assert.deepEqual(problems, []);
}

/** Waits until an element that matches `selector` is visible and contains `text`. */
export function see(page, selector, text) {
  return page.locator(selector, { hasText: text }).first().waitFor();
}

/** Clicks the button with this accessible name. If dialogs are open, the button must be in the topmost one. */
export function press(page, name) {
  const topmost = page.locator('body:not(:has(dialog)), dialog:last-of-type');
  return topmost.getByRole('button', { name, exact: true }).click();
}

/** Follows a link of the navigation bar. */
export function go(page, name) {
  return page.getByRole('link', { name, exact: true }).click();
}

/** Saves a screenshot, if the user has named a directory for them. */
export async function screenshot(page, name) {
  const directory = process.env.CONSOLE_SCREENSHOTS;
  if (directory) await page.screenshot({ path: join(directory, `${name}.png`), fullPage: true });
}

/** Submits the login form. */
export async function logIn(page, user, password) {
  await page.getByLabel('User', { exact: true }).fill(user);
  await page.getByLabel('Password').fill(password);
  await press(page, 'Log in');
}

/** Checks the page with axe in light and dark mode, and checks that it fits the width of a small phone. */
export async function checkAccessibility(page) {
  await page.evaluate(axe.source);
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => axe.run());
    const found = violations.flatMap(({ id, nodes }) =>
      nodes.map((node) => `${id}: ${node.target} ${node.failureSummary}`),
    );
    assert.deepEqual(found, [], colorScheme);
  }
  const before = page.viewportSize();
  await page.setViewportSize({ width: 340, height: 700 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 340, 'the page scrolls sideways');
  await page.setViewportSize(before);
}
