// Runs the commands and the code of docs/tutorial.md, with other ports, and follows its steps in Chromium.
// Only the browser's push service is a stand-in: it decrypts with http_ece, and gives the result to the service worker.
// Usage: PROGRAM=muster DOCS=docs node tutorial.mjs DIR PORT   (the directory of `make up`; the HTTP port of its first node)
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createECDH, randomBytes } from "node:crypto";
import { once } from "node:events";
import { cpSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import ece from "http_ece";
import { start } from "./chat.mjs";

const [dir, port] = process.argv.slice(2);
const appPort = Number(port) + 30;
const origin = `http://localhost:${appPort}`;
const read = (file) => readFileSync(`${process.env.DOCS}/${file}`, "utf8").replace(/5280|8000/g, (it) => (it === "5280" ? port : appPort));
const blocks = (language) => read("tutorial.md").split("```" + language).slice(1).map((rest) => rest.split("```")[0]);

const unindented = (code) => code.replace(/^ +/gm, "");
for (const code of blocks("python")) assert(unindented(read("tutorial/app.py")).includes(unindented(code)), `app.py lacks ${code}`);

mkdirSync("var", { recursive: true });
cpSync(`${process.env.DOCS}/tutorial`, "docs/tutorial", { recursive: true });
for (const file of ["app.py", "support.toml", "static/index.html"]) writeFileSync(`docs/tutorial/${file}`, read(`tutorial/${file}`));
const script = `muster() { MUSTER_CONFIG="${dir}/node-0/muster.toml" "$PROGRAM" "$@"; }
  muster config set federation.private_networks=127.0.0.0/8
  ${blocks("sh").join("")}`;
const env = { ...process.env, no_proxy: `localhost,${process.env.no_proxy ?? ""}` };
const shell = spawn("bash", ["-eo", "pipefail", "-c", script], { detached: true, env });
const stopBackEnd = () => (shell.exitCode ?? shell.signalCode) === null && process.kill(-shell.pid, "SIGKILL");
let log = "";
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
process.on("exit", (status) => {
  if (status) console.error(log);
  stopBackEnd();
});
await new Promise((resolve, reject) => {
  for (const output of [shell.stdout, shell.stderr]) output.on("data", (text) => (log += text).includes("Running on") && resolve());
  shell.on("close", () => reject(new Error("a command of the tutorial has failed")));
});
assert.doesNotMatch(log, /encountered while generating/, "the generator must understand the whole OpenAPI document");
for (const path of ["webhook", "filter"]) {
  assert.equal((await fetch(`http://127.0.0.1:${appPort}/${path}`, { method: "POST", body: "{}" })).status, 401);
}

const { browser, context, faults } = await start();
await context.grantPermissions(["notifications"]);
async function submit(page, label, text) {
  await page.getByLabel(label).fill(text);
  await page.keyboard.press("Enter");
}
async function logIn(page, name) {
  await page.goto(origin);
  await submit(page, "Name", name);
  await page.waitForSelector("main");
  return page;
}
const shows = (page, text) => page.getByText(text).waitFor();

const agent = await logIn(await context.newPage(), "helpdesk");
const ann = await logIn(await browser.newPage(), "ann");
await submit(ann, "Message", "Hello");
await agent.getByText("ann@localhost (1)").click();
await shows(agent, "ann: Hello");
await shows(agent, "ann@localhost (0)");
await submit(agent, "Message", "How can I help?");
await shows(ann, "helpdesk: How can I help?");
console.log("tutorial: JWT login and the list of conversations");

await submit(ann, "Message", "What are your hours?");
await shows(ann, "helpdesk: We are open from 9 to 5.");
await submit(ann, "Message", "My card is 4111 1111 1111 1111");
for (const page of [agent, ann]) await shows(page, "ann: My card is [card number]");
console.log("tutorial: the webhook and the filter");

const open = (page, name) => page.getByRole("button", { name }).click();
async function remove(text, pages) {
  for (const page of pages) await shows(page, text);
  await agent.getByText(text).getByText("Remove").click();
  for (const page of pages) await page.getByText(text).waitFor({ state: "detached" });
}
const bob = await logIn(await browser.newPage(), "bob");
await submit(agent, "Colleague", "bob");
for (const page of [ann, bob]) await open(page, "@conference.localhost (1)");
await submit(bob, "Message", "Use 4111 1111 1111 1111");
await remove("bob: Use [card number]", [agent, ann, bob]);
await open(ann, "helpdesk@localhost");
await logIn(bob, "bob");
await submit(bob, "Message", "An insult");
await open(agent, "bob@localhost (1)");
await remove("bob: An insult", [agent, bob]);
await open(agent, "Block");
await shows(agent, "bob@localhost is blocked.");
await submit(bob, "Message", "Another insult");
await shows(bob, "Not delivered.");
console.log("tutorial: a group, a removal and a block");

const service = createServer().listen(0, "127.0.0.1");
await once(service, "listening");
const [privateKey, authSecret] = [createECDH("prime256v1"), randomBytes(16).toString("base64url")];
const keys = { p256dh: privateKey.generateKeys("base64url"), auth: authSecret };
await agent.evaluate((subscription) => {
  PushManager.prototype.subscribe = async (options) => (window.options = options) && subscription;
}, { endpoint: `http://127.0.0.1:${service.address().port}/agent`, keys });
await agent.getByText("Notify me").click();
await shows(agent, "Notifications are on.");
const vapidKey = await agent.evaluate(() => window.options.applicationServerKey);
// A reload ends the agent's session.
await agent.reload();
const [[request, response]] = await Promise.all([once(service, "request"), submit(ann, "Message", "Anybody there?")]);
assert(request.headers.authorization.endsWith(`k=${vapidKey}`));
const data = ece.decrypt(await buffer(request), { version: "aes128gcm", privateKey, authSecret }).toString();
response.writeHead(201).end();
const notification = await context.serviceWorkers()[0].evaluate((data) => new Promise((resolve) => {
  registration.showNotification = (title, { body }) => resolve([title, body]);
  dispatchEvent(Object.assign(new PushEvent("push", { data }), { waitUntil() {} }));
}), data);
assert.deepEqual(notification, ["ann@localhost (1 unread)", "Anybody there?"]);
assert.deepEqual(faults, []);
console.log("tutorial: Web Push");

stopBackEnd();
await submit(ann, "Message", "Unfiltered");
await shows(ann, "Not delivered.");
await browser.close();
process.exit(0);
