// Takes the screenshots of the manual. Usage: node pictures.mjs DIR PORT SCREENSHOTS   (as `pictures` calls it)
import { readFileSync } from "node:fs";
import { kill, start } from "./chat.mjs";

const [dir, port, screenshots] = process.argv.slice(2);
const site = `http://localhost:${port}`;
const PHONE = { width: 360, height: 600 }, DESKTOP = { width: 1200, height: 730 };
const { browser, context } = await start();
const page = await context.newPage();

async function call(method, path, data) {
  const headers = { authorization: `Bearer ${readFileSync(`${dir}/node-0/data/admin-token`, "utf8").trim()}` };
  return (await page.request.fetch(`${site}/api/v1${path}`, { method, headers, data, failOnStatusCode: true })).json();
}

async function take(name, selector, size) {
  await page.setViewportSize(size);
  await page.waitForSelector(selector);
  await page.screenshot({ path: `${screenshots}/${name}.png`, animations: "disabled" });
}

async function submit(values) {
  for (const [name, value] of Object.entries(values)) await page.fill(`input[name=${name}]`, value);
  await page.keyboard.press("Enter");
}

const password = "a rose by any other name";
await call("PATCH", "/settings", { changes: { "domain.title": "Verona Theatre" } });
for (const name of ["mercutio", "tybalt"]) await call("POST", "/accounts", { jid: `${name}@example.org`, password });
await call("PATCH", "/accounts/tybalt@example.org", { enabled: false });

await page.goto((await call("POST", "/invitations", { domain: "example.org", days: 1 })).page);
await take("invitation", "form", PHONE);
await submit({ username: "nurse", password });
await page.waitForSelector("#converse-roster");
await take("first-steps", "#first-steps", PHONE);

for (const name of ["romeo", "juliet"]) {
  const chat = await context.newPage();
  await chat.goto(`${site}/chat?as=${name}`);
  await chat.waitForSelector(".chat-msg");
}
await page.goto(`${site}/admin#/users`);
await submit({ jid: "admin@example.org", password: readFileSync(`${dir}/accounts`, "utf8").match(/^admin\S+ (\S+)$/m)[1] });
await take("users", "table", { ...DESKTOP, height: 600 });
await page.click('a[href="#/settings"]');
await take("settings", ".topics", DESKTOP);
await page.click('a[href="#/cluster"]');
kill(dir, "node-1");
await page.waitForSelector(".events .failed");
await take("dashboard", "tr[data-state=down]", DESKTOP);
await browser.close();
