// The web chat shows each message under its author, also after its predecessor has changed.
// Usage: node authors.mjs DIR PORT   (the directory of `make up`; the HTTP port of node-0)
import assert from "node:assert/strict";
import { WAIT_MS, openAs, otherClient, say, sees, show, start } from "./chat.mjs";

const [, port] = process.argv.slice(2);
const { browser, context, faults } = await start();
const home = await context.newPage();
await home.goto(`http://localhost:${port}`);
const romeo = await openAs(home, "romeo");
const juliet = await openAs(home, "juliet");

const message = (page, text) => page.locator(".chat-msg", { hasText: text });
const timeOf = async (text) => Date.parse(await message(romeo, text).getAttribute("data-isodate"));

const stanza = (to, type, content) => `<message xmlns="jabber:client" to="${to}" type="${type}" id="${Math.random()}">${content}</message>`;
const delayed = (text, time) => `<body>${text}</body><delay xmlns="urn:xmpp:delay" stamp="${new Date(time).toISOString()}"/>`;

/** Waits until the nearest name above a message, as a reader finds it, is this one. */
async function standsUnder(text, author) {
  const isUnder = ([text, author]) => {
    const all = [...document.querySelectorAll(".chat-msg")];
    const index = all.findIndex((it) => it.textContent.includes(text));
    const first = all.slice(0, index + 1).findLast((it) => !it.matches(".chat-msg--followup"));
    return first?.querySelector(".chat-msg__heading .chat-msg__author")?.textContent.toLowerCase().includes(author);
  };
  await romeo.waitForFunction(isUnder, [text, author], { polling: 100 }).catch(() => {
    assert.fail(`after ${WAIT_MS} ms, "${text}" does not stand under the name ${author}`);
  });
}

/** Waits until a message has no heading of its own. */
const isGrouped = (text) => romeo.waitForSelector(`.chat-msg--followup:has-text("${text}")`);

/** Juliet writes twice. Returns a time between the two messages. */
async function writesTwice(first, second) {
  for (const text of [first, second]) {
    await say(juliet, text);
    await sees(romeo, text);
  }
  await isGrouped(second);
  return ((await timeOf(first)) + (await timeOf(second))) / 2;
}

/** Juliet retracts a message in the visible conversation. */
async function retract(text) {
  await message(juliet, text).locator(".chat-msg__action-retract").dispatchEvent("click");
  await juliet.click('button:text-is("Confirm")');
  await message(romeo, text).waitFor({ state: "detached" });
}

await show(romeo, "Juliet");
await show(juliet, "Romeo");
const [asRomeo, asJuliet] = [await otherClient(juliet, "romeo"), await otherClient(juliet, "juliet")];
let between = await writesTwice("Deny thy father", "Refuse thy name");
await asRomeo(stanza("juliet@localhost", "chat", delayed("Shall I speak at this?", between)));
await standsUnder("Shall I speak at this?", "romeo");
await standsUnder("Refuse thy name", "juliet");
console.log("a delayed message between two others does not take the second one under its name");

await say(romeo, "I take thee at thy word");
await sees(juliet, "I take thee at thy word");
await writesTwice("What man art thou?", "How camest thou hither?");
await romeo.evaluate(() => document.querySelector("converse-chat").model.messages.findWhere({ body: "What man art thou?" }).destroy());
await message(romeo, "What man art thou?").waitFor({ state: "detached" });
await standsUnder("How camest thou hither?", "juliet");
await writesTwice("Dost thou love me?", "Swear not by the moon");
await retract("Dost thou love me?");
await standsUnder("Swear not by the moon", "juliet");
console.log("a message gets its heading when its predecessor is removed or retracted");

await say(romeo, "What shall I swear by?");
await sees(juliet, "What shall I swear by?");
await asJuliet(stanza("romeo@localhost", "chat", '<retract xmlns="urn:xmpp:message-retract:1" id="unknown"/><body>Retracted</body>'));
await romeo.waitForFunction(() => document.querySelector("converse-chat").model.messages.last().get("dangling_retraction"), null, { polling: 100 });
await say(juliet, "Do not swear at all");
await standsUnder("Do not swear at all", "juliet");
console.log("a message has a heading after a message of its author that is not shown");

for (const page of [romeo, juliet]) await show(page, "Verona");
between = await writesTwice("Good night, good night", "Parting is such sweet sorrow");
await asRomeo('<presence xmlns="jabber:client" to="verona@conference.localhost/Pilgrim"><x xmlns="http://jabber.org/protocol/muc"/></presence>');
await asRomeo(stanza("verona@conference.localhost", "groupchat", delayed("Sleep dwell upon thine eyes", between)));
await sees(romeo, "Sleep dwell upon thine eyes");
assert.equal(await timeOf("Sleep dwell upon thine eyes"), Math.floor(between));
await standsUnder("Parting is such sweet sorrow", "juliet");
await writesTwice("It is the nightingale", "It is the lark");
await retract("It is the nightingale");
await standsUnder("It is the lark", "juliet");
console.log("the same holds in a room");

await browser.close();
assert.deepEqual(faults, []);
