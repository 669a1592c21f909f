// The dashboard of the helpdesk in Chromium. The commands of the manual give a user the role, and add the webhook for password links.
// No page of the helpdesk may send a request that the API refuses.
// Usage: node helpdesk.mjs DIR PORT [SCREENSHOTS]   (the directory of the cluster that `browser` starts; the HTTP port of node-0)
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { promisify } from "node:util";
import { chromium } from "playwright-core";
import { inspectPage } from "./inspect.mjs";

const [dir, port, pictures] = process.argv.slice(2);
const password = readFileSync(`${dir}/accounts`, "utf8").match(/^romeo\S+ (\S+)$/m)[1];
const muster = (words) => promisify(execFile)(process.env.PROGRAM, [...words.split(" "), "--config", `${dir}/node-1/muster.toml`]);

// As root, and only then, Chromium does not start with its sandbox.
const args = process.getuid() === 0 ? ["--no-sandbox"] : [];
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
const page = await browser.newPage({ viewport: { width: 1200, height: 800 } });
page.setDefaultTimeout(Number(process.env.WAIT_MS ?? 60_000));
const faults = [];
page.on("pageerror", (error) => faults.push(error));
page.on("response", (response) => response.status() === 403 && faults.push(response.url()));
const texts = (selector) => page.locator(selector).allTextContents();

await muster("group add helpdesk --role cluster-helpdesk");
await muster("group add-member helpdesk romeo");
await page.goto(`http://localhost:${port}/admin`);
await page.fill("input[name=jid]", "romeo");
await page.fill("input[name=password]", password);
await page.press("input[name=password]", "Enter");
await page.waitForSelector('a:text-is("juliet@localhost")');
assert.deepEqual(await texts("#top nav a"), ["Users", "Delivery status", "Troubleshooting"]);
assert.deepEqual(await texts("main nav a"), ["All", "Disabled"]);

await page.click('a[href="#/trace"]');
await page.fill("input[name=address]", "juliet");
await page.click('button:text-is("Show logins")');
await page.waitForSelector('h2:text-is("Recent logins")');
await page.waitForSelector('a:text-is("added a webhook for them")');
assert.deepEqual(await texts("main .title button"), []);
console.log("the helpdesk sees two pages, and the logins of a user");

const events = [];
const webhook = createServer(async (request, response) => {
  events.push(await json(request));
  response.end();
});
await once(webhook.listen(0, "127.0.0.1"), "listening");
await muster(`webhook add reset-links http://127.0.0.1:${webhook.address().port} --events password_link --addresses *`);
await page.reload();
await page.waitForSelector('h2:text-is("Sessions")');
assert.deepEqual(await texts("main .title button"), ["Send reset link"]);
await inspectPage(page, "helpdesk", pictures);

await page.click('button:text-is("Send reset link")');
await page.click("dialog button.main");
await page.waitForSelector('#notice:has-text("passed on")');
assert.deepEqual(events.map(({ address, requester }) => [address, requester]), [["juliet@localhost", "romeo@localhost"]]);
const link = new URL(events[0].url, page.url()).pathname;
assert.ok(!(await page.content()).includes(link));
assert.match(await (await page.request.get(`http://localhost:${port}${link}`)).text(), /juliet@localhost[^]*type="password"/);

const { stdout, stderr } = await muster("user send-reset-link juliet@localhost");
assert.equal(events.length, 2);
assert.doesNotMatch(stdout + stderr, /\/password\//);
// Each node stores its part of the audit log in the background. The deadline only detects a hang.
const deadline = Date.now() + 60_000;
while (!/password-link\/send.*who=romeo@localhost/.test((await muster("audit list")).stdout)) {
  assert.ok(Date.now() < deadline, "the audit log lacks the request of the helpdesk");
}
console.log("the button and the command send a link, which only the webhook sees");

assert.deepEqual(faults, []);
webhook.close();
await browser.close();
