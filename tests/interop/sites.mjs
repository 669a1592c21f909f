// The tour of `make up SITES=3` in Chromium: an administrator cuts a link, local chat continues, the backlog grows, and it arrives after the cut.
// Usage: node sites.mjs DIR PORT [SCREENSHOTS]   (the directory and the first port of `make up`)
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { WAIT_MS, openAs, say, sees, show, start } from "./chat.mjs";
import { inspectPage } from "./inspect.mjs";

const [dir, port, screenshots] = process.argv.slice(2);
const origin = (site) => `http://localhost:${Number(port) + 58 + 1000 * site}`;
const { browser, context, faults } = await start();
const LINK = 'tr[data-link="site-0 site-1"]';

const home = await context.newPage();
await home.goto(origin(0));
const romeo = await openAs(home, "romeo");
const juliet = await openAs(home, "juliet");
assert.deepEqual([romeo, juliet].map((page) => new URL(page.url()).origin), [origin(0), origin(1)]);
await sees(juliet, "What light through yonder window breaks?");
await show(romeo, "Juliet");
await show(juliet, "Romeo");
await say(romeo, "Sleep dwell upon thine eyes");
await sees(juliet, "Sleep dwell upon thine eyes");
console.log("romeo and juliet chat, each at the own site");

const admin = home;
await admin.goto(`${origin(0)}/admin#/cluster`);
await admin.fill("input[name=jid]", "admin@localhost");
await admin.fill("input[name=password]", readFileSync(`${dir}/accounts`, "utf8").match(/^admin\S+ (\S+)$/m)[1]);
await admin.press("input[name=password]", "Enter");

// The ring of a single node is a full circle.
assert.ok((await admin.locator(".ring .owner").first().evaluate((arc) => arc.getTotalLength())) > 10);
await admin.click('a[href="#/sites"]');
const inspect = (name) => inspectPage(admin, name, screenshots);

await admin.waitForSelector('h1:text-is("All 3 sites are connected")');
for (const [link, delay] of [["site-0 site-1", 80], ["site-0 site-2", 150], ["site-1 site-2", 150]]) {
  const cell = await admin.waitForSelector(`tr[data-link="${link}"] td.number:has-text("ms")`);
  assert.ok(parseInt((await cell.textContent()).replace(",", ""), 10) >= delay, `the round trip of ${link}`);
}
await inspect("sites");

const backlog = (entries) => admin.waitForFunction(
  ([link, entries]) => Number(document.querySelector(`${link} [data-key=site-0]`)?.dataset.entries) >= entries, [LINK, entries], { polling: 200 });
await admin.click(`${LINK} button:text-is("Cut")`);
await admin.waitForSelector(`${LINK} button:text-is("Heal")`);
await say(romeo, "Is she asleep?");
await say(juliet, "Hist! Romeo, hist!");
await backlog(1);
await admin.waitForSelector(`${LINK}[data-status=down]`);
const before = Number(await admin.getAttribute(`${LINK} [data-key=site-0]`, "data-entries"));
await say(romeo, "It is my soul that calls upon my name");
await backlog(before + 1);
await romeo.waitForSelector('.chat-msg:has-text("Is she asleep?") .waiting:has-text("site-1")');
await inspectPage(romeo, "waiting", screenshots);
await show(romeo, "Verona");
await say(romeo, "He jests at scars");
const phone = await (await browser.newContext()).newPage();
phone.setDefaultTimeout(WAIT_MS);
await phone.goto(`${origin(0)}/chat?as=romeo`);
await sees(phone, "He jests at scars");
assert.equal(await juliet.locator("text=Is she asleep?").count(), 0);
await inspect("sites-cut");
console.log("during the cut a second device logs in and reads a local room, and the backlog grows");

await admin.click(`${LINK} button:text-is("Heal")`);
await sees(juliet, "Is she asleep?");
await sees(juliet, "It is my soul that calls upon my name");
await show(juliet, "Verona");
await sees(juliet, "He jests at scars");
await show(romeo, "Juliet");
await sees(romeo, "Hist! Romeo, hist!");
await romeo.waitForSelector(".waiting", { state: "detached" });
await admin.waitForSelector('h1:text-is("All 3 sites are connected")');
console.log("after the cut all messages arrive");

const audit = async (from, of) => {
  const authorization = `Bearer ${readFileSync(`${dir}/site-${from}/node-0/data/admin-token`, "utf8").trim()}`;
  return (await fetch(`${origin(from)}/api/v1/audit?site=site-${of}`, { headers: { authorization } })).status;
};
assert.deepEqual([await audit(0, 2), await audit(2, 2), await audit(2, 0)], [200, 200, 403]);
console.log("only the primary site reads the audit log of another site");

const traveller = await context.newPage();
await traveller.goto(`${origin(2)}/chat?as=juliet`);
await show(traveller, "Romeo");
await say(traveller, "I am in Padua");
await sees(romeo, "I am in Padua");
console.log("juliet uses the web chat of another site");

assert.deepEqual(faults, []);
await browser.close();
