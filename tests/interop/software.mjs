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
    client.sendMessage({ to: client.jid, type: "chat", body: "Hist!" });
    await next("chat");
    // Acknowledgements have no answers. If the server holds both requests of the client, each one waits until a request expires.
    for (let count = 0; count < 20; count++) await client.send("sm", { type: "ack", handled: client.sm.handled });
    await client.ping();
  }
}
process.exit(0);
