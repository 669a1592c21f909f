// A user with a German browser: the pages, the download of the own data, a new password, and the chat.
// Usage: node account.mjs DIR PORT [SCREENSHOTS]   (the directory of `make up`; the HTTP port of node-0)
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { start } from "./chat.mjs";
import { inspectPage } from "./inspect.mjs";

const [, port, screenshots] = process.argv.slice(2);
const site = `http://localhost:${port}`;
const { browser, context, faults } = await start({ locale: "de-CH" });
const { password } = await (await fetch(`${site}/chat/demo/romeo`, { method: "POST", headers: { origin: site } })).json();

const chat = await context.newPage();
await chat.goto(`${site}/chat`);
await chat.waitForSelector('converse-brand-logo:has-text("Verwenden Sie Ihr Konto bei localhost.")');
assert.equal(await chat.getAttribute("html", "lang"), "de");
assert.equal(await chat.textContent("#first-steps h1"), "Eine Unterhaltung beginnen");
await chat.fill("#converse-login-jid", "romeo");
await chat.fill("#converse-login-password", password);
await chat.click("#converse-login .btn-primary");
await chat.waitForSelector('#address:has-text("romeo@")');
console.log("the texts that the page adds to the chat are German");

const page = await context.newPage();
await page.goto(site);
await inspectPage(page, "start-de", screenshots);
await page.click("text=Ihr Konto");
await page.fill("#jid", "romeo");
await page.fill("#password", password);
await page.click('button:text-is("Anmelden")');
await page.waitForSelector("#current");
await inspectPage(page, "account-de", screenshots);
const [download] = await Promise.all([page.waitForEvent("download"), page.click('button:text-is("Ihre Daten herunterladen")')]);
const records = readFileSync(await download.path(), "utf8").trim().split("\n").map((line) => JSON.parse(line));
assert(records.some(({ kind, name }) => kind === "roster" && name === "juliet@localhost"));
console.log("the account page is German, and downloads the user's data");

await page.fill("#current", password);
await page.fill("#password", "Ein neues Passwort");
await page.click('button:text-is("Passwort ändern")');
await page.waitForSelector('[role=status]:has-text("Ihr Passwort ist geändert")');
await chat.waitForSelector("#address:empty", { state: "attached" });
console.log("a new password logs the chat out");

await browser.close();
assert.deepEqual(faults.filter((fault) => !fault.startsWith("<stream:error")), []);
