// The dashboard in Chromium: an administrator logs in, sees three nodes, invites somebody, looks at the settings, kills the one that serves the page, sees the others go on, and
// starts it again.
// Usage: node dashboard.mjs DIR PORT [SCREENSHOTS]   (the folder of `make up`; the HTTP port of node-0)
import { readFileSync } from "node:fs";
import { chromium } from "playwright-core";

const [dir, port, pictures] = process.argv.slice(2);
const [, password] = readFileSync(`${dir}/accounts`, "utf8").match(/^admin@\S+ (\S+)$/m);
// As root, and only then, Chromium does not start with its sandbox.
const args = process.getuid() === 0 ? ["--no-sandbox"] : [];
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
const page = await browser.newPage({ viewport: { width: 1100, height: 800 } });
const faults = [];
page.on("pageerror", (error) => faults.push(error));

const row = (node, state) => page.waitForSelector(`tr[data-node=${node}][data-state=${state}]`, { timeout: 20_000 });
const picture = async (name) => pictures && page.screenshot({ path: `${pictures}/${name}.png` });

await page.goto(`http://localhost:${port}/`);
await page.click('a[href="/admin"]');
await page.fill("input[name=jid]", "admin");
await page.fill("input[name=password]", "wrong");
await page.press("input[name=password]", "Enter");
await page.waitForSelector('.error:has-text("wrong")');
await page.fill("input[name=password]", password);
await page.press("input[name=password]", "Enter");
for (const node of ["node-0", "node-1", "node-2"]) await row(node, "up");
await picture("dashboard");
console.log("an administrator sees three nodes");

await page.click('a[href="#/users"]');
await page.click('a[href="#/users/invitations"]');
await page.click('button:has-text("Invite a user")');
await page.fill("dialog input[name=name]", "nurse");
await page.press("dialog input[name=name]", "Enter");
await page.waitForSelector('.entry:has-text("nurse@")');
// The link is in the clipboard, or in a dialog if the browser does not allow that.
await page.keyboard.press("Escape");
await page.click('.entry:has-text("nurse@") button:has-text("Revoke")');
await page.click('dialog button:has-text("Revoke")');
await page.waitForSelector('.entry:has-text("nurse@")', { state: "detached" });
await page.click('a[href="#/health"]');
await page.click('a[href="#/health/settings"]');
await page.fill("input[type=search]", "resources_max");
await page.waitForSelector('.settings dt:text-is("resources_max")');
await page.click('a[href="#/cluster"]');
console.log("they invite somebody, revoke that, and look at the settings");

await page.click('tr[data-node=node-0] button:has-text("Kill")');
await row("node-0", "down");
if (new URL(page.url()).port === port) throw new Error("the page did not move to another node");
await page.waitForSelector('.events .failed:has-text("node-0")', { timeout: 20_000 });
await picture("dashboard-failover");
console.log("the node was killed, and the dashboard goes on at another one");

await page.click('tr[data-node=node-0] button:has-text("Start")');
await row("node-0", "up");
console.log("the node is back");
await browser.close();
if (faults.length) throw faults[0];
