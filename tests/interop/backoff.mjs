// The web chat and the dashboard retry with exponential backoff and full jitter. The clock and the network are simulated.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";

const LIMITS = [1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000];

/** A new instance of a module of the pages. */
const load = (path, instance) =>
  import(`data:text/javascript,${encodeURIComponent(`${readFileSync(new URL(`../../node/web/${path}`, import.meta.url))}//${instance}`)}`);

/** Starts the socket of the chat. Returns the browser's sockets, the running timers, and a function that opens a socket as Converse.js does. */
async function chat(context, random) {
  const [sockets, timers] = [[], []];
  const nothing = () => {};
  class Socket {
    static CLOSED = 3;
    close = nothing;
    constructor() {
      sockets.push(this);
    }
  }
  // Each login of a resumption fails.
  class Connection {
    _proto = {};
    connect = (_jid, _password, report) => report("failed");
  }
  // The test sends only elements of stream management.
  const parse = (xml) => ({ namespaceURI: "urn:xmpp:sm:3", localName: /\w+/.exec(xml)[0], hasAttribute: () => false, getAttribute: () => "id" });
  Object.assign(globalThis, {
    window: globalThis,
    location: { host: "a" },
    WebSocket: Socket,
    DOMParser: class { parseFromString = (xml) => ({ documentElement: parse(xml) }); },
    converse: { env: { Strophe: { Connection, Status: { CONNFAIL: "failed" } } } },
    addEventListener: nothing,
    removeEventListener: nothing,
  });
  const { ADDRESS, installSocket } = await load("chat/socket.js", `${context.name} ${random}`);
  context.mock.method(Math, "random", () => random);
  context.mock.method(globalThis, "setInterval", nothing);
  context.mock.method(globalThis, "setTimeout", (run, pause) => void timers.push({ run, pause }));
  installSocket({ connection: { get: () => ({}) }, settings: { set: nothing } }, { others: [], onInterrupted: nothing });
  return { sockets, timers, open: () => new WebSocket(ADDRESS) };
}

/** Ends the newest timer, and returns its pause. */
async function expire(timers) {
  const { run, pause } = timers.pop();
  run();
  await new Promise(setImmediate);
  return pause;
}

for (const random of [0.01, 0.99]) {
  test(`the chat backs off between resumptions (${random})`, async (context) => {
    const { sockets, timers, open } = await chat(context, random);
    open();
    sockets[0].onopen();
    sockets[0].onmessage({ data: "<enabled/>" });
    sockets[0].onclose();
    for (const limit of LIMITS) assert.equal(await expire(timers), random * limit);
  });

  test(`the chat backs off between new sessions, until one begins (${random})`, async (context) => {
    const { sockets, timers, open } = await chat(context, random);
    open();
    for (const limit of LIMITS) {
      sockets.pop().onclose();
      open();
      assert.equal(sockets.length, 0);
      assert.equal(await expire(timers), random * limit);
    }
    sockets[0].onopen();
    sockets[0].onmessage({ data: "<enabled/>" });
    sockets[0].onclose();
    assert.equal(timers.pop().pause, random * LIMITS[0]);
  });

  test(`the dashboard backs off (${random})`, async (context) => {
    const { pauseAfter } = await load("admin/api.js");
    context.mock.method(Math, "random", () => random);
    assert.deepEqual(LIMITS.map((_, index) => pauseAfter(index + 1)), LIMITS.map((limit) => random * limit));
  });
}
