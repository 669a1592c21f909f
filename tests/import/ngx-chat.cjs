// The library ngx-chat subscribes to a room with its plug-in for MucSub, and prints what it finds. guide.py runs this against both servers.
// Usage: node ngx-chat.cjs URL DOMAIN USER PASSWORD ROOM   (NODE_PATH has the libraries, and NODE_EXTRA_CA_CERTS the server's certificate)
const { ɵNoopNgZone: Zone } = require("@angular/core");
const chat = require("@pazznetwork/ngx-chat");
const { xml } = require("@xmpp/client");
const { first } = require("rxjs/operators");
const Socket = require("ws");

const [service, domain, username, password, room] = process.argv.slice(2);
const MUCSUB = "urn:xmpp:mucsub:0";

// The URL has an IP address, and the certificate has the domain.
globalThis.WebSocket = class extends Socket {
  constructor(url, protocols) {
    super(url, protocols, { servername: domain });
  }
};

async function main() {
  const log = Object.assign(new chat.LogService(), { logLevel: chat.LogLevel.Error });
  const connection = new chat.XmppChatConnectionService(log, new Zone(), new chat.XmppClientFactoryService());
  const adapter = new chat.XmppChatAdapter(connection, log, new chat.ContactFactoryService(log));
  const discovery = new chat.ServiceDiscoveryPlugin(adapter);
  const mucsub = new chat.MucSubPlugin(adapter, discovery);
  const next = (stream, holds) => stream.pipe(first(holds)).toPromise();
  const ask = (type, to, name, attributes, ...children) => connection.sendIq(xml("iq", { type, to }, xml(name, { xmlns: MUCSUB, ...attributes }, ...children)));
  const nicknames = async (to) => (await ask("get", to, "subscriptions")).getChild("subscriptions").getChildren("subscription").map((it) => it.attrs.nick).sort();

  adapter.addPlugins([discovery, mucsub]);
  await adapter.logIn({ service, domain, username, password });
  await next(adapter.state$, (state) => state === "online");
  console.log("the service has MucSub:", mucsub.supportsMucSub.getValue());

  mucsub.subscribeRoom(room);
  console.log("subscribers:", await nicknames(room));

  // The plug-in names no events, so the app asks for messages itself.
  await ask("set", room, "subscribe", { nick: username }, xml("event", { node: "urn:xmpp:mucsub:nodes:messages" }));
  const arrival = next(connection.stanzaUnknown$, (stanza) => stanza.attrs.from === room);
  await connection.send(xml("message", { type: "groupchat", to: room }, xml("body", {}, "from the library")));
  const items = (await arrival).getChild("event").getChild("items");
  const message = items.getChild("item").getChild("message", "jabber:client");
  console.log("event:", items.attrs.node, message.attrs.from, message.attrs.type, message.getChildText("body"));
  console.log("own subscriptions:", await nicknames(room.split("@")[1]));

  await ask("set", room, "unsubscribe");
  console.log("own subscriptions at the end:", await nicknames(room.split("@")[1]));
  await adapter.logOut();
}

main();
