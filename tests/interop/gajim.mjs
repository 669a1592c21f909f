// Juliet in Gajim and Romeo in the web chat exchange OMEMO messages and pictures: before, during and after the death of their node.
// Usage: node gajim.mjs DIR PORT   (DIR/cluster is the directory of `make up`; its first port for clients)
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { openSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";
import { WAIT_MS, encrypt, kill, openAs, picture, say, sees, seesPicture, sendPicture, show, start } from "./chat.mjs";

const [dir, base] = [process.argv[2], Number(process.argv[3])];
const cluster = `${dir}/cluster`;
const [ROMEO, ROOM] = ["romeo@localhost", "verona@conference.localhost"];

// Gajim knows one address. It leads to the first node that runs, as a load balancer does.
const balancer = createServer(function forward(client, port = base) {
  const node = connect(port, "127.0.0.1");
  client.on("error", () => {});
  node.on("error", ({ code }) => (code === "ECONNREFUSED" && port < base + 20 ? forward(client, port + 10) : client.destroy()));
  node.on("connect", () => client.pipe(node).pipe(client));
}).listen(0, "127.0.0.1");
await once(balancer, "listening");

async function until(what, isTrue) {
  for (const end = Date.now() + WAIT_MS; !isTrue(); await pause(100)) assert(Date.now() < end, `Gajim: ${what} is missing`);
}

const [, password] = readFileSync(`${cluster}/accounts`, "utf8").match(/^juliet@\S+ (\S+)$/m);
const gajim = spawn("/usr/bin/python3", ["gajim_driver.py", `${dir}/profile`, `${cluster}/ca.pem`, "juliet@localhost", balancer.address().port], {
  env: { ...process.env, PASSWORD: password, HOME: dir, GIO_USE_NETWORK_MONITOR: "base", NO_AT_BRIDGE: "1", no_proxy: "*" },
  stdio: ["pipe", "pipe", openSync(`${dir}/gajim.log`, "w")],
});
const events = [];
createInterface(gajim.stdout).on("line", (line) => line.startsWith("{") && events.push(JSON.parse(line)));
const order = (command) => gajim.stdin.write(`${JSON.stringify(command)}\n`);
const received = (text) => events.filter((event) => event.text === text && event.encrypted);

const { browser, context, faults } = await start();
const home = await context.newPage();
await home.goto(`http://localhost:${base + 58}/`);
const romeo = await openAs(home, "romeo");
await sees(romeo, "Wherefore art thou Romeo?");
await until("the login", () => events.some(({ event }) => event === "signed-in"));

/** Both sides send at once, and each gets the other's message encrypted. */
async function exchange(to, label) {
  order({ to, text: `Juliet, ${label}` });
  await say(romeo, `Romeo, ${label}`);
  await sees(romeo, `Juliet, ${label}`, { encrypted: true });
  await until(`"Romeo, ${label}"`, () => received(`Romeo, ${label}`).length > 0);
  console.log(`OMEMO messages in both directions: ${label}`);
}

/** Each side sends an encrypted picture. Gajim saves the pictures that it shows. */
async function exchangePictures(width, label) {
  const [own, other] = [await picture(romeo, width), await picture(romeo, width + 1)];
  writeFileSync(`${dir}/${other.name}`, other.buffer);
  order({ to: ROMEO, file: `${dir}/${other.name}` });
  await sendPicture(romeo, width);
  await seesPicture(romeo, width + 1);
  await until("the encrypted link", () => events.some(({ text, encrypted }) => encrypted && text.startsWith("aesgcm:") && text.includes(own.name)));
  const isSaved = (name) => name.includes(`rose-${width}`) && readFileSync(`${dir}/profile/${name}`).equals(own.buffer);
  await until("the picture", () => readdirSync(`${dir}/profile`, { recursive: true }).some(isSaved));
  console.log(`encrypted pictures in both directions: ${label}`);
}

await show(romeo, "Juliet");
await encrypt(romeo);
await exchange(ROMEO, "with three nodes");
await exchangePictures(100, "with three nodes");
kill(cluster, "node-0");
await exchange(ROMEO, "while their node dies");
await exchangePictures(110, "after its death");
await romeo.screenshot({ path: `${dir}/chat.png` });
await show(romeo, "Verona");
await encrypt(romeo);
await exchange(ROOM, "in the private group");

await browser.close();
gajim.kill("SIGKILL");
assert.deepEqual(faults, []);
// The balancer can still have connections.
process.exit(0);
