// The last hour of all nodes. Each node remembers its own; they are added up here.

import { get } from "./api.js";
import { h, update } from "./dom.js";
import { bytes, clock, count, duration } from "./words.js";

const WIDTH = 320, HEIGHT = 72;

const sum = (values) => values.reduce((sum, value) => sum + value, 0);
const perSecond = (value) => `${count(value < 10 ? Math.round(value * 10) / 10 : Math.round(value))}/s`;

/** Title, how the figures of one node become one value, how the nodes are joined, and how the value is read. */
const CHARTS = [
  ["Messages", (at) => at("messages"), sum, perSecond],
  ["Connections", (at) => at("connections"), sum, count],
  ["Logins", (at) => at("logins"), sum, perSecond],
  ["Failed logins", (at) => at("login_failures"), sum, perSecond],
  ["Errors", (at) => at("refused") + at("store_errors"), sum, perSecond],
  ["Store latency", (at) => (at("store_requests") ? (1000 * at("store_seconds")) / at("store_requests") : 0), (all) => Math.max(...all), (ms) => (ms ? duration(ms) : "–")],
  ["Traffic between nodes", (at) => at("link_bytes"), sum, (value) => `${bytes(value)}/s`],
  ["CPU", (at) => at("cpu"), sum, (value) => `${count(Math.round(value * 100))} % of a core`],
  ["Memory", (at) => at("memory"), sum, bytes],
];

function line(values, most) {
  const x = (index) => ((index / Math.max(1, values.length - 1)) * WIDTH).toFixed(1);
  const y = (value) => (HEIGHT - 2 - (value / most) * (HEIGHT - 8)).toFixed(1);
  return values.map((value, index) => `${index ? "L" : "M"}${x(index)} ${y(value)}`).join("");
}

function chart([title, figure, join, read], nodes, length) {
  const values = Array.from({ length }, (_, index) => {
    const one = ({ series }) => {
      const offset = series.messages.length - length + index;
      return offset < 0 ? 0 : figure((name) => series[name]?.[offset] ?? 0);
    };
    return join(nodes.map(one));
  });
  const most = Math.max(...values, 0), now = values.at(-1) ?? 0;
  const path = line(values, most || 1);
  return h("figure", { "data-key": title },
    h("figcaption", null, title, h("b", null, read(now))),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}: ${read(now)} now, ${read(most)} at most in the last hour` },
      h("path", { "data-key": "area", class: "area", d: `${path}L${WIDTH} ${HEIGHT}L0 ${HEIGHT}Z` }),
      h("path", { "data-key": "line", class: "line", d: path })),
    h("small", null, most ? `at most ${read(most)}` : "none"));
}

export function traffic(main) {
  async function look() {
    const { nodes } = await get("/cluster/traffic");
    const known = Object.values(nodes).filter((node) => node?.series);
    const length = Math.max(0, ...known.map((node) => node.series.messages.length));
    const until = Math.max(0, ...known.map((node) => node.until)), step = known[0]?.step ?? 10;
    update(main,
      h("h1", null, "Traffic"),
      length < 2
        ? h("p", { class: "soft" }, "The nodes have just started. The first data appears in half a minute.")
        : [
          h("p", { class: "soft" }, `All nodes together, from ${clock((until - length * step) * 1000)} to ${clock(until * 1000)}.`),
          h("div", { class: "charts" }, CHARTS.map((which) => chart(which, known, length))),
        ]);
  }
  return { look, every: 10_000 };
}
