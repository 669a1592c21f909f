// The web chat explains a refused login in the language of the browser, and shows the administrator's reason as it is.
// Usage: PROGRAM=path/to/muster node refusals.mjs DIR PORT   (the directory of `make up`; the HTTP port of node-0)
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { start } from "./chat.mjs";

/** It has markup, a placeholder, and a sentence of the catalogues. */
const REASON = "<b>May</b> is unpaid, {domain} $&. Reason: none. Please try again later.";
const PASSWORD = "What is in a name";
const [dir, port] = process.argv.slice(2);
// The errors of scripts do not count here: Converse.js throws one if its session ends while it makes the keys for OMEMO.
const { browser, context } = await start({ locale: "de-CH" });
const muster = (words) => execFileSync(process.env.PROGRAM, [...words, "--config", `${dir}/node-0/muster.toml`]);

async function openChat(profile) {
  const page = await profile.newPage();
  await page.goto(`http://localhost:${port}/chat`);
  return page;
}

async function logIn(page, jid, password = PASSWORD) {
  await page.fill("#converse-login-jid", jid);
  await page.fill("#converse-login-password", password);
  await page.click("#converse-login .btn-primary");
}

/** Waits until the login form shows exactly this text. */
async function explains(page, text) {
  const isShown = (text) => document.querySelector(".feedback-message")?.textContent === text;
  await page.waitForFunction(isShown, text, { polling: 100 }).catch(async () => assert.equal(await page.textContent(".feedback-message"), text));
}

/** Logs in through a proxy. In place of the server, the proxy answers each frame for which `answerTo` returns XML. */
async function logInWithAnswer(answerTo) {
  const profile = await browser.newContext({ locale: "de" });
  await profile.routeWebSocket(/xmpp-websocket/, (socket) => {
    const server = socket.connectToServer();
    socket.onMessage((xml) => (answerTo(xml) ? socket.send(answerTo(xml)) : server.send(xml)));
  });
  const page = await openChat(profile);
  await logIn(page, "paris@localhost");
  return page;
}

writeFileSync(`${dir}/password`, PASSWORD, { mode: 0o600 });
muster(["domain", "add", "mantua.localhost"]);
for (const jid of ["paris@localhost", "apothecary@mantua.localhost"]) muster(["user", "add", jid, "--password-file", `${dir}/password`]);

const page = await openChat(context);
await logIn(page, "paris@localhost");
await page.waitForSelector('#address:has-text("paris@")');
muster(["user", "disable", "paris@localhost", "--reason", REASON]);
await explains(page, `Dieses Konto ist deaktiviert. Grund: ${REASON}`);
console.log("a user who is suspended during a chat sees a German text, and the reason as the administrator wrote it");

await logIn(page, "paris@localhost", "wrong");
await page.waitForSelector('.feedback-message:has-text("Kennwort sind falsch")');
muster(["user", "enable", "paris@localhost"]);
muster(["user", "disable", "paris@localhost"]);
await logIn(page, "paris@localhost");
await explains(page, "Dieses Konto ist deaktiviert. Bitte wenden Sie sich an den Administrator.");
muster(["user", "enable", "paris@localhost"]);
console.log("a wrong password and a suspension without a reason have their own texts");

muster(["domain", "suspend", "mantua.localhost", "--reason", REASON, "--yes"]);
await logIn(page, "apothecary@mantua.localhost");
await explains(page, `Der Chatdienst von mantua.localhost ist gesperrt. Grund: ${REASON}`);
await logIn(page, "apothecary@mantua.localhost", "wrong");
await explains(page, "Der Chatdienst von mantua.localhost ist gesperrt. Seine Daten bleiben erhalten. Bitte wenden Sie sich an den Administrator.");
const english = await openChat(await browser.newContext({ locale: "en" }));
await logIn(english, "apothecary@mantua.localhost");
await explains(english, `The chat service of mantua.localhost is suspended. Reason: ${REASON}`);
console.log("the same holds for a suspended domain");

// The server gives the next two answers only for moments.
const ERRORS = "urn:ietf:params:xml:ns:xmpp-stanzas";
const IN_MAINTENANCE = `<iq xmlns="jabber:client" type="error" id="_bind_auth_2"><error type="wait"><resource-constraint xmlns="${ERRORS}"/>
  <text xmlns="${ERRORS}">The data of this address is being imported or restored. Please try again later.</text></error></iq>`;
const imported = await logInWithAnswer((xml) => xml.includes("_bind_auth_2") && IN_MAINTENANCE);
await explains(imported, "Die Daten dieser Adresse werden gerade importiert oder wiederhergestellt. Bitte versuchen Sie es später erneut.");
const UNCHECKED = '<failure xmlns="urn:ietf:params:xml:ns:xmpp-sasl"><temporary-auth-failure/></failure>';
const unchecked = await logInWithAnswer((xml) => xml.startsWith("<auth") && UNCHECKED);
await explains(unchecked, "Der Server kann Ihre Anmeldung gerade nicht prüfen. Bitte versuchen Sie es später erneut.");
console.log("an import and an outage do not appear as a wrong password");

await browser.close();
