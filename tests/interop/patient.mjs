import { pbkdf2Sync } from "node:crypto";
import scram from "sasl-scram-sha-1/lib/bitops.js";

// The function of @xmpp/client waits for another thread in each iteration. On a busy machine, that takes longer than a login may.
scram.Hi = async (password, salt, iterations) => new Uint8Array(pbkdf2Sync(password, salt, iterations, 20, "sha1"));

// Makes a client of @xmpp/client reliable on a busy machine.
export function patient(xmpp) {
  xmpp.timeout = 120_000;
  // The library starts to wait for the server's header only after its own has left, so it can miss the answer.
  const open = xmpp.open.bind(xmpp);
  xmpp.open = (options) => Promise.race([new Promise((resolve) => xmpp.once("open", resolve)), open(options)]);
}
