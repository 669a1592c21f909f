// The steps of docs/install.md in Chromium, with a contact at Prosody.
// Usage: node browser.mjs first LINK | upgrade COMMAND... | login
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { promisify } from "node:util";
import { WAIT_MS, say, sees, seesPicture, sendPicture, show, start } from "./chat.mjs";

const [step, argument, ...more] = process.argv.slice(2);
const [site, admin, password] = ["https://chat.example.org", "admin@chat.example.org", "correct horse"];

/** Logs juliet in at Prosody. `hears` waits until she has received a text. */
async function logInAtProsody() {
  const socket = connect(15222, "127.0.0.1");
  let received = "";
  socket.on("data", (bytes) => (received += bytes));
  async function hears(text) {
    while (!received.includes(text)) await once(socket, "data", { signal: AbortSignal.timeout(WAIT_MS) });
  }
  const header = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='prosody.example.net' version='1.0'>";
  for (const [request, answer] of [
    [header, "PLAIN"],
    [`<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>${btoa("\0juliet\0secret")}</auth>`, "<success"],
    [header, "xmpp-bind"],
    ["<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq><presence/>", "<presence"],
  ]) {
    socket.write(request);
    await hears(answer);
  }
  const says = (text) => socket.write(`<message to='${admin}' type='chat'><body>${text}</body></message>`);
  return { hears, says, close: () => socket.end("</stream:stream>") };
}

async function logIn() {
  await page.fill("#converse-login-jid", "admin");
  await page.fill("#converse-login-password", password);
  await page.click("#converse-login .btn-primary");
  await page.waitForSelector(`#address:has-text("${admin}")`);
}

async function converse(text) {
  await say(page, text);
  await juliet.hears(text);
  juliet.says(`Answer to: ${text}`);
  await sees(page, `Answer to: ${text}`);
}

const juliet = await logInAtProsody();
const { browser } = await start();
// curl and Prosody verify the certificate.
const page = await browser.newPage({ ignoreHTTPSErrors: true });
page.setDefaultTimeout(WAIT_MS);
try {
  if (step === "first") {
    await page.goto(argument);
    await page.fill("#password", password);
    await page.click("text=Set the password");
    await page.click("text=Chat in this browser");
    await logIn();
    await page.click("#converse-roster .dropdown-toggle");
    await page.click("text=Add a contact");
    await page.fill('.add-xmpp-contact input[name="jid"]', "juliet@prosody.example.net");
    await page.click('.add-xmpp-contact button[type="submit"]');
    await show(page, "juliet");
    await converse("Good morrow");
    await sendPicture(page, 101);
    await seesPicture(page, 101);
    await juliet.hears("https://upload.chat.example.org/");
    assert.equal((await page.goto(argument)).status(), 404);
    await page.goto(`${site}:8443/admin`);
    await page.fill('input[autocomplete="username"]', admin);
    await page.fill('input[type="password"]', password);
    await page.press('input[type="password"]', "Enter");
    await page.waitForSelector("text=Log out");
  } else {
    await page.goto(`${site}/chat`);
    await logIn();
    await show(page, "juliet");
    await seesPicture(page, 101);
  }
  if (step === "upgrade") {
    await promisify(execFile)(argument, more);
    juliet.says("Art thou back?");
    await sees(page, "Art thou back?");
    await converse("After the upgrade");
  }
} finally {
  await page.screenshot({ path: `${step}.png` });
  juliet.close();
  await browser.close();
}
