// The pages for troubleshooting: the choice of an address, the limited IP addresses, and a live trace.

import { call, get, may, session } from "./api.js";
import { h, update } from "./dom.js";
import { limitedAddresses } from "./limited-addresses.js";
import { action, attempt, table } from "./parts.js";
import { clock, plural } from "./words.js";

/** The number of events on the page. A further one replaces the oldest. */
const ROWS_MAX = 500;
const FAILURES = new Set(["blocked", "bounced", "not_delivered", "push_failed", "rate_limited", "refused"]);

const running = async () => (may("accounts") ? (await get("/traces")).traces : []);

export const trace = (main, jid) => (jid ? follow(main, jid) : choose(main));

function choose(main) {
  const list = h("div");
  const limited = h("div");
  const lookAtLimited = limitedAddresses(limited);
  const open = (event) => {
    event.preventDefault();
    const [page, text] = [event.submitter.value, event.target.elements.address.value.trim()];
    const isComplete = text.includes("@") || (page === "trace" && text.includes("."));
    location.hash = `#/${page}/${encodeURIComponent(isComplete ? text : `${text}@${session.domains[0]}`)}`;
  };
  update(main,
    h("div", { class: "title" }, h("h1", null, "Troubleshooting")),
    h("p", { class: "soft" }, "The logins of an account show why a user cannot log in. A trace shows where the messages of an address go."),
    h("form", { onsubmit: open },
      h("label", null, "Account, room, component or other server",
        h("input", { name: "address", required: true, autocapitalize: "none", spellcheck: "false", placeholder: `juliet@${session.domains[0]}` })),
      h("div", { class: "buttons" },
        h("button", { value: "users", class: "main" }, "Show logins"),
        may("accounts") && h("button", { value: "trace" }, "Trace"))));
  main.append(list, limited);

  const row = ({ id, jid, who, until }) => h("tr", { "data-key": id },
    h("th", { scope: "row" }, h("a", { href: `#/trace/${encodeURIComponent(jid)}` }, jid)),
    h("td", null, who),
    h("td", null, clock(until)),
    h("td", { class: "actions" }, action("accounts", "Stop", () => attempt(() => call("DELETE", `/traces/${encodeURIComponent(id)}`)).then(look), "", `the trace of ${jid}`)));

  async function look() {
    // A session cannot list traces while the store is unavailable. The form must work then.
    const traces = await running().catch((error) => (error.status === 503 ? [] : Promise.reject(error)));
    update(list, traces.length > 0 && [h("h2", null, "Running traces"), table("Running traces", ["Address", "Started by", "Ends", ""], traces.map(row))]);
  }
  // The administrator of a domain does not see the limited addresses.
  return { look: () => Promise.all([look(), session.cluster && lookAtLimited()]), every: 5_000 };
}

const eventRow = (event) => h("tr", { "data-key": event.number },
  h("th", { scope: "row", class: "number" }, `${clock(event.at)}.${String(event.at % 1000).padStart(3, "0")}`, h("br"), h("small", null, event.node)),
  h("td", null, event.direction),
  h("td", { class: "wide" }, event.kind ?? "–", h("br"), event.id && h("code", null, event.id)),
  h("td", { class: "wide" }, event.from ?? "–"),
  h("td", { class: "wide" }, event.to ?? "–"),
  h("td", { class: "wide" },
    h("span", { class: FAILURES.has(event.outcome) && "bad" }, event.outcome.replace("_", " "), event.error && `: ${event.error}`),
    h("br"), h("small", null, event.detail)));

function follow(main, jid) {
  const fresh = (trace) => ({ trace, isRunning: Boolean(trace), isComplete: !trace, after: "", events: [], total: 0, lost: 0, missing: [] });
  let state = null;

  async function look() {
    state ??= fresh((await running()).find((trace) => trace.jid === jid.toLowerCase() && trace.who === session.name));
    const read = state;
    // The page reads a few answers at most, so that it is drawn also under a flood.
    for (let answers = 0; answers < 10 && !read.isComplete; answers += 1) {
      const page = await get(`/traces/${encodeURIComponent(read.trace.id)}?after=${read.after}`);
      const events = page.events.map((event) => ({ ...event, number: (read.total += 1) }));
      read.events = [...events.reverse(), ...read.events].slice(0, ROWS_MAX);
      Object.assign(read, { after: page.next, lost: read.lost + page.lost, missing: page.missing, isRunning: page.running, isComplete: !page.running && !page.more });
      if (!page.more) break;
    }
    draw();
  }

  async function start() {
    const started = await attempt(() => call("POST", "/traces", { jid }));
    if (started) state = fresh(started);
    draw();
  }

  function draw() {
    const { trace, isRunning, events, total, lost, missing } = state;
    const stop = () => attempt(() => call("DELETE", `/traces/${encodeURIComponent(trace.id)}`), "The trace was stopped.");
    const status = isRunning
      ? `The trace runs on all nodes until ${clock(trace.until)}. The newest event comes first.`
      : trace ? "The trace has ended." : "A trace shows the id and the outcome of each stanza for ten minutes, never its content. The audit log names you.";
    update(main,
      h("p", null, h("a", { href: "#/trace" }, "Troubleshooting")),
      h("div", { class: "title" }, h("h1", null, `Trace of ${jid}`),
        isRunning ? action("accounts", "Stop", stop) : action("accounts", "Start the trace", start, "main")),
      h("p", { class: "soft", role: "status" }, status),
      total > ROWS_MAX && h("p", { class: "soft" }, `The page shows the last ${ROWS_MAX} of ${plural(total, "event")}.`),
      lost > 0 && h("p", { class: "error" }, `Full buffers have dropped ${plural(lost, "event")}.`),
      missing.length > 0 && h("p", { class: "error" }, `No answer from ${missing.join(", ")}. Some events may be late or missing.`),
      events.length > 0 && table("Events", ["Time and node", "Direction", "Kind and id", "From", "To", "Outcome"], events.map(eventRow)));
  }
  return { look, every: 500 };
}
