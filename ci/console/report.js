// Saves a screenshot of the timeline and the members in a report of the simulator, at its first crash that matters.
// Usage: node report.js REPORT.html PICTURE.png

import { readFileSync } from 'node:fs';

import { launch, visit } from './browser.js';
import { startSite } from './servers.js';

/** GitHub shows a README's pictures at about this width, so the text in the picture keeps its size. */
const WIDTH = 900;
/** The space above the timeline and below the members. It is less than the gap between two cards. */
const MARGIN = 14;

const [report, path] = process.argv.slice(2);
const html = readFileSync(report);
const site = await startSite((_, response) => response.setHeader('content-type', 'text/html').end(html));
const browser = await launch();
await visit(
  browser,
  `http://127.0.0.1:${site.port}/`,
  async (page) => {
    const crashes = page.locator('#key-events button', { hasText: 'destroy' });
    if (await crashes.count()) await crashes.first().dispatchEvent('click');
    const top = (await page.locator('#timeline').boundingBox()).y - MARGIN;
    const members = await page.locator('#cluster').boundingBox();
    const clip = { x: 0, y: top, width: WIDTH, height: members.y + members.height + MARGIN - top };
    await page.screenshot({ path, clip, fullPage: true });
  },
  { viewport: { width: WIDTH, height: 800 }, deviceScaleFactor: 2 },
);
await browser.close();
site.stop();
