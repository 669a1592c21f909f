// Strophe.js and stanza.js log in with an account and as guests, and send messages to themselves.
// Usage: node software.mjs PORT PASSWORD   (software.py runs it)
import stanza from "stanza";
import { $msg, Strophe } from "strophe.js";

const [port, password] = process.argv.slice(2);
const websocket = `wss://localhost:${port}/xmpp-websocket`, bosh = `https://localhost:${port}/http-bind`;

for (const login of [{ jid: "bot@localhost", password }, { jid: "guests.localhost" }]) {
  console.log("Strophe.js", login.jid);
  const connection = new Strophe.Connection(websocket);
  await new Promise((resolve, reject) => connection.connect(login.jid, login.password, (status, reason) => {
    if (status === Strophe.Status.CONNECTED) resolve();
    if (status === Strophe.Status.AUTHFAIL || status === Strophe.Status.CONNFAIL) reject(new Error(reason));
  }));
  connection.send($msg({ to: connection.jid, type: "chat" }).c("body").t("Hist!"));
  await new Promise((resolve) => connection.addHandler(resolve, null, "message", "chat"));

  for (const transports of [{ websocket }, { bosh }]) {
    console.log("stanza.js", login.jid, transports);
    const client = stanza.createClient({ ...login, transports });
    const next = (event) => new Promise((resolve) => client.once(event, resolve));
    client.on("auth:failed", () => { throw new Error("the login has failed"); });
    await Promise.all([next("session:started"), client.connect()]);
    // These elements have no answers. A server that holds both requests of the client delays the ping beyond its timeout.
    for (const round of [1, 2, 3]) {
      client.markInactive();
      client.markActive();
      await client.ping();
      client.sendMessage({ to: client.jid, type: "chat", body: `round ${round}` });
      await next("chat");
    }
  }
}
process.exit(0);
