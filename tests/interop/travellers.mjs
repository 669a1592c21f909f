// Juliet has her home at site 1, and logs in at the other sites: channel binding, tokens, resumption, BOSH, slow readers, cuts, a drain and a crash.
// Usage: node travellers.mjs DIR PORT   (the directory and the first port of `make up SITES=3`)
import assert from "node:assert/strict";
import { createHash, createHmac, pbkdf2Sync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import net from "node:net";
import tls from "node:tls";

const dir = process.argv[2], base = Number(process.argv[3]);
const read = (file) => readFileSync(`${dir}/${file}`, "utf8");
const password = (name) => read("accounts").match(new RegExp(`^${name}\\S+ (\\S+)$`, "m"))[1];
const base64 = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part))).toString("base64");
const hmac = (key, ...parts) => parts.reduce((mac, part) => mac.update(part), createHmac("sha256", key)).digest();
const header = (from = "") => `<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='localhost' ${from} version='1.0'>`;
const plain = (name, secret = password(name)) => `<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>${base64(`\0${name}\0${secret}`)}</auth>`;
const chat = (to, text) => `<message xmlns='jabber:client' to='${to}' type='chat'><body>${text}</body><no-store xmlns='urn:xmpp:hints'/></message>`;
const bind = (resource) => `<iq xmlns='jabber:client' type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>${resource}</resource></bind></iq>`;
const AGENT = "<user-agent id='d4565fa7-4d72-4749-b3d3-740edbf87770'/>", ADDRESS = "127.0.0.9", HOME = 1, ROMEO = "romeo@localhost/orchard";

async function api(site, method, path) {
  const headers = { authorization: `Bearer ${read(`site-${site}/node-0/data/admin-token`).trim()}` };
  const answer = await fetch(`http://127.0.0.1:${base + 58 + 1000 * site}/api/v1${path}`, { method, headers });
  assert.ok(answer.ok, `${path}: ${answer.status}`);
  return answer.json();
}

/** A stream. `expect` waits for a text, and consumes all input up to it. */
function stream(socket) {
  let input = "", wake;
  socket.on("error", () => {}).on("data", (data) => { input += data; wake?.(); });
  const closed = new Promise((resolve) => socket.on("close", () => { wake?.(); resolve(input); }));
  async function expect(pattern) {
    let found;
    while (!(found = input.match(pattern))) {
      assert.ok(!socket.closed, `closed before ${pattern}: ${input.slice(-500)}`);
      await new Promise((resolve) => (wake = resolve));
    }
    input = input.slice(found.index + found[0].length);
    return found;
  }
  return { socket, closed, expect, send: (xml) => socket.write(xml), binding: () => socket.exportKeyingMaterial(32, "EXPORTER-Channel-Binding", Buffer.alloc(0)) };
}

async function connect(site, { starttls = false } = {}) {
  const socket = net.connect({ host: "127.0.0.1", port: base + 1000 * site + (starttls ? 0 : 1), localAddress: ADDRESS, noDelay: true });
  if (starttls) {
    const clear = stream(socket);
    clear.send(`${header()}<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>`);
    await clear.expect("<proceed");
  }
  const secure = tls.connect({ socket, servername: "localhost", ca: read("ca.pem") });
  await once(secure, "secureConnect");
  return stream(secure);
}

async function logIn(name, site, resource) {
  const client = await connect(site);
  client.send(header() + plain(name) + header() + bind(resource));
  await client.expect("</jid>");
  return client;
}

/** Logs in with the token, and resumes the session, in one write. */
async function resume(site) {
  const client = await connect(site);
  const proof = base64("juliet\0", hmac(token, "Initiator", client.binding()));
  client.send(`${header("from='juliet@localhost'")}<authenticate xmlns='urn:xmpp:sasl:2' mechanism='HT-SHA-256-EXPR'><initial-response>${proof}</initial-response>`
    + `${AGENT}<fast xmlns='urn:xmpp:fast:0'/><resume xmlns='urn:xmpp:sm:3' h='0' previd='${session}'/></authenticate>`);
  return { ...client, result: (await client.expect(/<resumed|<failed|<failure.*?<\/failure>/))[0] };
}

const romeo = await logIn("romeo", 0, "orchard");
let juliet = await connect(0);
juliet.send(header("from='juliet@localhost'"));
await juliet.expect("SCRAM-SHA-512-PLUS");
const first = "n=juliet,r=abcdef", gs2 = "p=tls-exporter,,";
juliet.send(`<authenticate xmlns='urn:xmpp:sasl:2' mechanism='SCRAM-SHA-256-PLUS'><initial-response>${base64(gs2, first)}</initial-response>${AGENT}`
  + "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-EXPR'/><bind xmlns='urn:xmpp:bind:0'><enable xmlns='urn:xmpp:sm:3' resume='true'/></bind></authenticate>");
const challenge = atob((await juliet.expect(/<challenge[^>]*>([^<]+)</))[1]);
const [, nonce, salt, iterations] = challenge.match(/^r=([^,]+),s=([^,]+),i=(\d+)/);
const key = hmac(pbkdf2Sync(password("juliet"), Buffer.from(salt, "base64"), Number(iterations), 32, "sha256"), "Client Key");
const last = `c=${base64(gs2, juliet.binding())},r=${nonce}`;
const signature = hmac(createHash("sha256").update(key).digest(), `${first},${challenge},${last}`);
juliet.send(`<response xmlns='urn:xmpp:sasl:2'>${base64(`${last},p=${base64(key.map((byte, at) => byte ^ signature[at]))}`)}</response>`);
const [success] = await juliet.expect(/<success.*<\/success>/);
const [token, session, address] = [/ token='([^']+)'/, /<enabled[^>]* id='([^']+)'/, /identifier>([^<]+)</].map((pattern) => success.match(pattern)[1]);
juliet.send(chat(ROMEO, "from the next desk"));
await romeo.expect("from the next desk");
assert.match(JSON.stringify(await api(0, "GET", "/accounts/juliet%40localhost/logins")), new RegExp(ADDRESS));
console.log("SCRAM with channel binding and Bind 2 work abroad, and the home sees the client's address");

for (const site of [HOME, 2, 0]) {
  juliet.socket.destroy();
  romeo.send(chat(address, `on the way to ${site}`));
  juliet = await resume(site);
  assert.equal(juliet.result, "<resumed");
  await juliet.expect(`on the way to ${site}`);
}
console.log("a token resumes the session at home and at both other sites");

const shared = await connect(0, { starttls: true });
shared.send(header() + plain("juliet", "wrong") + plain("nobody", "wrong") + plain("romeo"));
for (const answer of ["not-authorized", "not-authorized", "<success"]) await shared.expect(answer);
shared.socket.destroy();
console.log("after a failure abroad, another user logs in on the same connection");

let rid = 1, sid;
async function bosh(attributes, content, expected) {
  for (let [more, inner] = [attributes, content]; ; [more, inner] = ["", ""]) {
    const body = `<body xmlns='http://jabber.org/protocol/httpbind' xmlns:xmpp='urn:xmpp:xbosh' rid='${rid++}' ${sid ? `sid='${sid}'` : ""} ${more}>${inner}</body>`;
    const text = await (await fetch(`http://127.0.0.1:${base + 58}/http-bind`, { method: "POST", body })).text();
    sid ??= text.match(/ sid='([^']+)'/)[1];
    if (text.includes(expected)) return;
    assert.doesNotMatch(text, /terminate/);
  }
}
await bosh("to='localhost' wait='5' hold='1' ver='1.6' xmpp:version='1.0'", "", "PLAIN");
await bosh("", plain("juliet"), "<success");
await bosh("to='localhost' xmpp:restart='true'", "", "xmpp-bind");
await bosh("", bind("bosh"), "</jid>");
await bosh("", chat("juliet@localhost/bosh", "an echo"), "an echo");
await bosh("type='terminate'", "", "<body");
console.log("BOSH works abroad");

const bulk = await logIn("juliet", 2, "bulk");
bulk.socket.pause();
for (let number = 0; number < 20; number += 1) bulk.send(chat("juliet@localhost/bulk", `${"x".repeat(50_000)}#${number}`));
bulk.send(chat(ROMEO, "all sent"));
await Promise.race([romeo.expect("all sent"), new Promise((resolve) => setTimeout(resolve, 3_000))]);
bulk.socket.resume();
for (let number = 0; number < 20; number += 1) assert.equal((await bulk.expect(/#(\d+)</))[1], String(number));
console.log("a megabyte passes in both directions, in order, to a client that reads late");

await api(0, "POST", "/network/site-0/site-1/cut");
const cutAt = Date.now();
await juliet.closed;
assert.ok(Date.now() - cutAt < 25_000, "the cut ends the connection soon");
console.log(`the cut has ended the relayed connection after ${((Date.now() - cutAt) / 1000).toFixed(0)} seconds`);
assert.match((await resume(0)).result, /temporary-auth-failure/);
juliet = await resume(2);
assert.equal(juliet.result, "<resumed");
await api(0, "POST", "/network/site-0/site-1/heal");
bulk.send(chat("juliet@localhost/bulk", "still here"));
await bulk.expect("still here");
console.log("the cut-off site reports a temporary failure, and the session resumes at a third site");

await api(2, "POST", "/nodes/node-0/drain");
assert.match(await bulk.closed, /<system-shutdown.*<\/stream:stream>$/);
assert.doesNotMatch(await juliet.closed, /<\/stream:stream>/);
console.log("a drain of the visited node ends streams as it does for local clients");

do juliet = await resume(0); while (juliet.result.includes("temporary-auth-failure") && await new Promise((resolve) => setTimeout(resolve, 1_000, true)));
assert.equal(juliet.result, "<resumed");
for (const { name } of (await api(HOME, "GET", "/cluster")).nodes) process.kill(Number(read(`site-${HOME}/${name}/pid`)), "SIGKILL");
await juliet.closed;
assert.match((await resume(0)).result, /temporary-auth-failure/);
console.log("the death of the home closes the connection, and the token stays valid");
process.exit(0);
