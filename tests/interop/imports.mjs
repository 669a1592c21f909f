// An import and a restore from the dashboard in Chromium, each with its dry run, and the cancellation of an import.
// Usage: node imports.mjs DIR PORT [SCREENSHOTS]   (the directory of the cluster that `browser` starts; the HTTP port of node-0)
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { promisify } from "node:util";
import { chromium } from "playwright-core";
import { inspectPage } from "./inspect.mjs";

const [dir, port, pictures] = process.argv.slice(2);
const password = readFileSync(`${dir}/accounts`, "utf8").match(/^admin\S+ (\S+)$/m)[1];
const muster = async (words) => (await promisify(execFile)(process.env.PROGRAM, [...words.split(" "), "--config", `${dir}/node-1/muster.toml`])).stdout;
const exportOf = (names) => `<server-data xmlns='urn:xmpp:pie:0'><host jid='localhost'>${names.map((name) => `<user name='${name}' password='wherefore-1'/>`).join("")}</host></server-data>`;
mkdirSync(`${dir}/sources`);
writeFileSync(`${dir}/sources/old.xml`, exportOf(["mercutio", "paris"]));

// As root, and only then, Chromium does not start with its sandbox.
const args = process.getuid() === 0 ? ["--no-sandbox"] : [];
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
const page = await browser.newPage({ viewport: { width: 1200, height: 800 } });
page.setDefaultTimeout(Number(process.env.WAIT_MS ?? 60_000));
const faults = [];
page.on("pageerror", (error) => faults.push(error));
const press = (text) => page.click(`main button:text-is("${text}")`);
const shows = (text) => page.waitForSelector(`section[data-key=request]:has-text("${text}")`);

await page.goto(`http://localhost:${port}/admin`);
await page.fill("input[name=jid]", "admin");
await page.fill("input[name=password]", password);
await page.press("input[name=password]", "Enter");
await page.click('a[href="#/domains"]');

await press("Import from another server");
await page.fill("dialog input[name=only]", "mercutio@localhost");
await inspectPage(page, "import-form", pictures);
await page.click("dialog button.main");
await shows("This was a dry run");
await inspectPage(page, "import-report", pictures);
assert.doesNotMatch(await muster("user list"), /mercutio/);

await press("Run it");
await page.click("dialog button.main");
await shows("The import is complete");
assert.deepEqual((await muster("user list")).match(/mercutio|paris/g), ["mercutio"]);
console.log("the dashboard imports one account after a dry run");

await page.goto(`http://localhost:${port}/admin#/backups`);
await press("Restore from a backup");
await page.waitForSelector('#notice:has-text("has no backup")');
await muster(`backup ${dir}/sources/monday.backup`);
await muster("user remove mercutio@localhost --yes");

await press("Restore from a backup");
await page.fill("dialog input[name=only]", "mercutio@localhost");
assert.deepEqual(await page.$$eval("dialog option", (all) => all.map(({ value }) => value)), ["monday.backup"]);
await page.click("dialog button.main");
await shows("1 restored");
await press("Run it");
await page.click("dialog button.main");
await shows("The restore is complete");
assert.match(await muster("user list"), /mercutio/);
await press("Dismiss");
await page.waitForSelector("section[data-key=request]", { state: "detached" });
console.log("the dashboard restores the account from a listed backup");

// The import derives keys from each of these passwords, which takes minutes.
writeFileSync(`${dir}/sources/large.xml`, exportOf(Array.from({ length: 50_000 }, (_, number) => `guest${number}`)));
await muster("import start large.xml");
await page.waitForSelector("section[data-key=imports]");
await press("Stop");
await page.click("dialog button.danger");
await shows("stopped");
await inspectPage(page, "import-stopped", pictures);
await press("Cancel");
await page.click("dialog button.danger");
await shows("is cancelled");
assert.doesNotMatch(await muster("user list"), /guest/);
console.log("the dashboard stops an import, and cancels it");

assert.deepEqual(faults, []);
await browser.close();
