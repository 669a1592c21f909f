// @xmpp/client over WebSocket, and strophe.js over WebSocket and BOSH, at two nodes: log-in, and messages both ways.
// Usage: node web.mjs DIR PORT,PORT   (the folder of `make up`; HTTP ports of two nodes)
import { readFileSync } from "node:fs";
import { patient } from "./patient.mjs";
import { DOMParser } from "@xmldom/xmldom";
import { client, xml } from "@xmpp/client";
import { $msg, $pres, Strophe } from "strophe.js";

/** What strophe.js needs of XMLHttpRequest, which Node.js does not have. */
globalThis.XMLHttpRequest = class {
  readyState = 0;
  headers = {};
  #ending = new AbortController();
  open(method, url) { Object.assign(this, { method, url, readyState: 1 }); }
  setRequestHeader(name, value) { this.headers[name] = value; }
  getAllResponseHeaders() { return ""; }
  abort() { this.#ending.abort(); }
  async send(body) {
    try {
      const answer = await fetch(this.url, { method: this.method, headers: this.headers, body, signal: this.#ending.signal });
      this.responseXML = new DOMParser().parseFromString(await answer.text(), "text/xml");
      this.status = answer.status;
    } catch {
      this.status = 0;
    }
    this.readyState = 4;
    this.onreadystatechange?.();
  }
};

const [dir, portList] = process.argv.slice(2);
const ports = portList.split(",");
const accounts = Object.fromEntries(
  readFileSync(`${dir}/accounts`, "utf8").split("\n").filter(Boolean).map((line) => line.split(/\s+/)),
);
const account = (name) => Object.keys(accounts).find((jid) => jid.startsWith(`${name}@`));

const [username, domain] = account("romeo").split("@");
const romeo = client({
  service: `ws://localhost:${ports[0]}/xmpp-websocket`, domain, resource: "web", username, password: accounts[account("romeo")],
});
patient(romeo);
romeo.on("error", (error) => { console.error("romeo", error); process.exit(1); });
await romeo.start();
await romeo.send(xml("presence"));

for (const [how, address] of [["WebSocket", `ws://localhost:${ports[1]}/xmpp-websocket`], ["BOSH", `http://localhost:${ports[1]}/http-bind`]]) {
  const juliet = new Strophe.Connection(address);
  await new Promise((resolve, reject) => {
    juliet.connect(`${account("juliet")}/${how}`, accounts[account("juliet")], (status, reason) => {
      if (status === Strophe.Status.CONNECTED) resolve();
      if (status === Strophe.Status.AUTHFAIL || status === Strophe.Status.CONNFAIL) reject(new Error(`juliet: ${reason}`));
    });
  });
  const romeoHears = new Promise((resolve) => {
    romeo.on("stanza", (stanza) => stanza.is("message") && stanza.getChildText("body") === how && resolve(stanza));
  });
  const julietHears = new Promise((resolve) => juliet.addHandler((message) => resolve(message.textContent), null, "message", "chat"));
  juliet.send($pres());
  juliet.send($msg({ to: `${account("romeo")}/web`, type: "chat" }).c("body").t(how));
  const message = await romeoHears;
  await romeo.send(xml("message", { type: "chat", to: message.attrs.from }, xml("body", {}, "She speaks.")));
  if ((await julietHears) !== "She speaks.") throw new Error("juliet heard something else");
  console.log(`@xmpp/client over WebSocket and strophe.js over ${how}, across nodes`);
  juliet.disconnect();
}
await romeo.stop();
process.exit(0);
