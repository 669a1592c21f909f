import { webcrypto } from "node:crypto";

// @xmpp/client needs this global, which Node.js 18 does not have.
globalThis.crypto ??= webcrypto;

// Makes a client of @xmpp/client reliable on a busy machine.
export function patient(xmpp) {
  xmpp.timeout = 120_000;
  // The library starts to wait for the server's header only after its own has left, so it can miss the answer.
  const open = xmpp.open.bind(xmpp);
  xmpp.open = (options) => Promise.race([new Promise((resolve) => xmpp.once("open", resolve)), open(options)]);
}
