// The sites: a picture of their links, with round-trip times and backlogs.

import { call, get, session } from "./api.js";
import { h, update } from "./dom.js";
import { action, attempt, table } from "./parts.js";
import { age, count, plural, size } from "./words.js";

/** The picture and the radius of a site in it. */
const WIDTH = 520, HEIGHT = 320, RADIUS = 40;
/** With more sites, only the links of this site are shown. */
const FULL_MESH_MAX = 4;
/** Younger entries are still in flight, and are no backlog. */
const WAITING_SECONDS_MIN = 2;

const isWaiting = (direction) => direction?.backlog_entries > 0 && (direction.link !== "up" || direction.oldest_entry_seconds >= WAITING_SECONDS_MIN);
const roundTrip = ({ round_trip_ms: ms }) => (typeof ms === "number" ? `${count(ms < 10 ? ms : Math.round(ms))} ms` : "–");

/** The centre of each site, on an ellipse that begins at the left. */
function places(names) {
  const start = names.length === 3 ? (5 / 6) * Math.PI : Math.PI;
  const [across, down] = [WIDTH / 2 - RADIUS - 12, names.length === 3 ? 150 : HEIGHT / 2 - RADIUS - 4];
  const middle = HEIGHT / 2 + (names.length === 3 ? 38 : 0);
  return new Map(names.map((name, index) => {
    const angle = start - (2 * Math.PI * index) / names.length;
    return [name, { x: WIDTH / 2 + (names.length > 1 ? across * Math.cos(angle) : 0), y: middle + down * Math.sin(angle) }];
  }));
}

function picture(sites, links) {
  const at = places(sites.map(({ name }) => name));
  const line = (link) => {
    const [from, to] = link.names.map((name) => at.get(name));
    // The diagonals of four sites cross in the middle.
    const share = sites.length === 4 && Math.hypot(from.x + to.x - WIDTH, from.y + to.y - HEIGHT) < 1 ? 0.35 : 0.5;
    const [x, y] = [from.x + (to.x - from.x) * share, from.y + (to.y - from.y) * share];
    const waiting = link.directions.filter(isWaiting).reduce((sum, { backlog_entries: entries }) => sum + entries, 0);
    return h("g", { "data-key": link.key, class: `link ${link.isCut ? "down" : link.state}` },
      h("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y }),
      h("text", { x, y: y + (waiting ? -6 : 5) }, link.state === "up" && !link.isCut ? roundTrip(link) : link.isCut ? "cut" : link.state),
      waiting > 0 && h("text", { x, y: y + 15, class: "backlog" }, `${count(waiting)} waiting`));
  };
  const disc = ({ name, is_me: isMe, accounts }, index) => {
    const { x, y } = at.get(name);
    return h("g", { "data-key": name, class: `site node-${index % 8} ${isMe ? "me" : ""}` },
      h("title", null, name),
      h("circle", { cx: x, cy: y, r: RADIUS }),
      h("text", { x, y: y - 1 }, name.length > 10 ? `${name.slice(0, 9)}…` : name),
      h("text", { x, y: y + 15, class: "detail" }, plural(accounts, "user")));
  };
  return h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": "The sites and their links. The tables below have the same figures." },
    links.map(line), sites.map(disc));
}

export function sites(main) {
  let own = null, cuts = null;
  /** The answers of the other sites, and the sites whose answer is awaited. */
  const views = new Map(), asked = new Set();

  /** The page does not wait for another site, because a request into a new cut takes seconds to fail. */
  function askPeer({ name, link }) {
    if (link !== "up") views.delete(name);
    if (link !== "up" || asked.has(name)) return;
    asked.add(name);
    get(`/sites?site=${encodeURIComponent(name)}`)
      .then((view) => (view.me === name ? views.set(name, view) : views.delete(name)), () => views.delete(name))
      .finally(() => asked.delete(name));
  }

  async function look() {
    [own, cuts] = await Promise.all([get("/sites"), session.development ? get("/network").then((it) => it.cuts, () => null) : null]);
    if (own.sites.length <= FULL_MESH_MAX) own.sites.filter((site) => !site.is_me).forEach(askPeer);
    draw();
  }

  const isCut = (...names) => cuts?.some((pair) => names.every((name) => pair.includes(name)));

  /** The link from one site to another, as the first one reports it. */
  function direction(from, to) {
    const view = from === own.me ? own : !isCut(from, own.me) && views.get(from);
    const seen = view?.sites?.find((site) => site.name === to);
    return seen && { ...seen, from, to };
  }

  function allLinks() {
    const names = own.sites.map(({ name }) => name);
    const pairs = names.flatMap((one, index) => names.slice(index + 1).map((other) => (other === own.me ? [other, one] : [one, other])));
    return pairs.filter(([one]) => one === own.me || cuts || names.length <= FULL_MESH_MAX).map(([one, other]) => {
      const directions = [direction(one, other), direction(other, one)].filter(Boolean);
      const state = ["refused", "down", "up"].find((state) => directions.some(({ link }) => link === state)) ?? "unknown";
      const reason = directions.find(({ link }) => link === state)?.reason;
      return { key: `${one} ${other}`, names: [one, other], directions, state, reason, round_trip_ms: directions[0]?.round_trip_ms, isCut: isCut(one, other) };
    });
  }

  function button({ names: [one, other], isCut }) {
    const [verb, done] = isCut ? ["Heal", "The link is healed."] : ["Cut", "The link is cut. The sites notice that within 15 seconds."];
    const work = () => call("POST", `/network/${encodeURIComponent(one)}/${encodeURIComponent(other)}/${verb.toLowerCase()}`).then(look);
    return cuts && action("nodes", verb, () => attempt(work, done), "", `the link between ${one} and ${other}`);
  }

  const backlog = ({ from, to, backlog_entries: entries, backlog_bytes: bytes, oldest_entry_seconds: seconds }) =>
    h("div", { "data-key": from, "data-entries": entries }, `${plural(entries, "entry", "entries")} for ${to} `, h("small", null, `${size(bytes)}, for ${age(seconds)}`));

  const linkRow = (link) => h("tr", { "data-key": link.key, "data-link": link.key, "data-status": link.state },
    h("th", { scope: "row" }, link.names.join(" – ")),
    h("td", { class: "state-cell" }, h("span", { class: `state ${link.state}` }, link.state),
      link.isCut && [" ", h("small", null, link.state === "up" ? "cut, not noticed yet" : "cut")]),
    h("td", { class: "number half" }, link.state === "up" ? roundTrip(link) : "–"),
    h("td", { class: "wide" }, link.directions.some(isWaiting) ? link.directions.filter(isWaiting).map(backlog) : link.directions.length ? "none" : "–"),
    h("td", { class: "actions" }, button(link)));

  const siteRow = (site, index) => h("tr", { "data-key": site.name },
    h("th", { scope: "row" }, h("span", { class: `dot node-${index % 8}`, "aria-hidden": "true" }), site.name, " ",
      h("small", null, [site.is_me && "this site", site.is_primary && "primary"].filter(Boolean).join(", "))),
    h("td", { class: "number" }, count(site.accounts)), h("td", { class: "number" }, count(site.rooms)),
    h("td", { class: "half" }, site.prefix || "–"), h("td", { class: "wide" }, site.addresses.join(", ")));

  function headline(links) {
    const broken = links.filter(({ state, isCut }) => isCut || state === "down" || state === "refused");
    if (broken.some(({ state }) => state === "refused")) return ["A link is refused", "Messages for the other site wait. Correct the cause below."];
    if (broken.length) return [`${plural(broken.length, "link is", "links are")} down`, "Each site continues to serve its users. Messages for the other site wait on disk."];
    if (links.some(({ directions }) => directions.some(isWaiting))) return ["A backlog is being delivered", "All links are up."];
    if (own.sites.length === 1) return ["There is one site", "Add another with muster site add."];
    return [`All ${own.sites.length} sites are connected`, cuts ? "Open romeo and juliet from the start page. Then cut a link below, and continue to chat." : "No message waits for another site."];
  }

  function draw() {
    if (!own.me) return update(main, h("h1", null, "This cluster is no site"));
    const links = allLinks();
    const [title, text] = headline(links);
    const waiting = own.sites.filter(isWaiting).reduce((sum, site) => sum + site.backlog_entries, 0);
    const figure = (name, value) => h("div", null, h("dt", null, name), h("dd", null, value));
    update(main,
      h("div", { class: "hero sites" },
        picture(own.sites, links),
        h("div", null,
          h("div", { role: "status" }, h("h1", null, title), h("p", { class: "soft" }, text)),
          h("dl", { class: "figures" }, figure(`entries wait at ${own.me}`, count(waiting)),
            typeof own.standby_lag_seconds === "number" && figure("lag of the standby", age(own.standby_lag_seconds))))),
      h("ul", { class: "warnings" }, links.filter(({ state, reason }) => state === "refused" && reason).map(({ key, names, reason }) =>
        h("li", { "data-key": key, class: "error" }, h("b", null, `The link between ${names.join(" and ")} is refused`), h("p", null, reason)))),
      links.length > 0 && [h("h2", null, "Links"), table("Links", ["Link", "State", "Round trip", "Backlog", ""], links.map(linkRow))],
      h("h2", null, "Sites"),
      table("Sites", ["Site", "Accounts", "Rooms", "Prefix", "Addresses"], own.sites.map(siteRow)));
  }

  return { look, every: 1_000 };
}
