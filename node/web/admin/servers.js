// Other servers and components: their connections, their queues and their last errors.

import { h, update } from "./dom.js";
import { list } from "./list.js";
import { views } from "./parts.js";
import { ago, count, date } from "./words.js";

const KINDS = {
  servers: { title: "Other servers", empty: "No other server is connected, and none has failed within a day." },
  components: { title: "Components", empty: "No component is configured. The manual describes them under “Gateways and bots”." },
};
const COLOURS = { connected: "", connecting: "joining", disconnected: "down" };

const row = ({ domain, state, connections, queued, queued_since: since, error }) => [
  h("th", { scope: "row", class: "name" }, domain),
  h("td", { class: "state-cell" }, h("span", { class: `state ${COLOURS[state]}` }, state)),
  h("td", { class: "number half" }, count(connections)),
  h("td", { class: "number half" }, count(queued), since && h("small", null, `oldest: ${ago(since)}`)),
  h("td", { class: "wide" }, error ? [h("bdi", null, error.text), h("div", null, h("small", { title: date(error.at) }, `${ago(error.at)}, on ${error.node}`))] : "–"),
];

export function servers(main, entry) {
  const kind = entry === "components" ? entry : "servers";
  const { title, empty } = KINDS[kind];
  const peers = list({
    path: `/${kind}`, key: "peers", id: "domain", live: true, placeholder: "Search by domain", empty, row,
    label: title, columns: ["Domain", "State", "Connections", "Queued stanzas", "Last error"],
  });
  update(main,
    h("h1", null, title),
    views("Servers", entry === "components" ? "#/servers/components" : "#/servers",
      ["#/servers", KINDS.servers.title], ["#/servers/components", KINDS.components.title]));
  main.append(peers.search, peers.body);
  return { look: peers.look, every: 5_000 };
}
