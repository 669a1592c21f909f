// A list that can be searched, and is read page by page.

import { get, session } from "./api.js";
import { h, update } from "./dom.js";
import { table } from "./parts.js";

/** The largest page of the API. A longer list is not refreshed by itself. */
const PAGE_MAX = 1000;
/** The first page. */
const PAGE = 50;

/**
 * `path`, `query` and `key` name the request and its list; `row` draws an entry; `empty` is shown if there is none, and `noMatch` if a search finds none.
 * With `columns` the list is a table called `label`, and `row` gives the cells. `summary` makes a text from the last response.
 * The result has `search` and, for a server with several domains, the choice `domain`. A page shows those that its request supports.
 * `filter` is the parameter of the search. A `live` list is first read by `look`, which the page calls again and again.
 * A request that is not `paged` returns the whole list, and takes no limit.
 */
export function list({ path, query: more = {}, filter = "prefix", key, id = "jid", row, empty, noMatch, placeholder, columns, label, summary, live, paged = true }) {
  const state = { prefix: "", domain: "", entries: null, page: null };
  const body = h("div", { class: "list" });
  let asked = 0, pending = 0;

  /** Reads the page after an address, or all that is shown again. */
  async function load(after) {
    const mine = ++asked;
    const limit = Math.min(PAGE_MAX, Math.max(PAGE, after ? 0 : state.entries?.length ?? 0));
    const query = new URLSearchParams({ ...more, ...(paged && { limit }), ...(state.prefix && { [filter]: state.prefix }), ...(state.domain && { domain: state.domain }), ...(after && { after }) });
    pending += 1;
    const page = await get(`${path}?${query}`).finally(() => (pending -= 1));
    if (mine !== asked) return;
    Object.assign(state, { entries: after ? [...state.entries, ...page[key]] : page[key], page });
    draw();

    // One request examines only a part of a long list.
    const isShort = !page[key].length || state.entries.length < PAGE;
    if (page.next && isShort && body.isConnected) await load(page.next);
  }

  const read = (after) => load(after).catch((error) => update(body, h("p", { class: "error" }, error.message)));

  function draw() {
    const { entries, page, prefix } = state;
    const all = () => (columns
      ? table(label, columns, entries.map((entry) => h("tr", { "data-key": entry[id] }, row(entry))))
      : h("ul", null, entries.map((entry) => h("li", { "data-key": entry[id] }, row(entry)))));
    update(body,
      page.unanswered?.length > 0 && h("p", { class: "error", "data-key": "unanswered" }, `The list is incomplete: no answer from ${page.unanswered.join(", ")}.`),
      page.unanswered_sites?.length > 0 && h("p", { class: "error", "data-key": "sites" }, `The list is incomplete: no answer from the site ${page.unanswered_sites.join(", ")}.`),
      summary && entries.length > 0 && h("p", { class: "soft", "data-key": "summary" }, summary(page)),
      entries.length ? all() : h("p", { class: "empty" }, page.next ? "Nothing was found so far." : prefix ? noMatch ?? `No address begins with “${prefix}”.` : empty),
      page.next && h("button", { type: "button", onclick: () => read(page.next) }, "Show more"));
  }

  let typing;
  const search = h("input", {
    type: "search", placeholder, "aria-label": placeholder, autocomplete: "off", spellcheck: "false",
    oninput: () => {
      state.prefix = search.value.trim().toLowerCase();
      clearTimeout(typing);
      typing = setTimeout(() => read(), 150);
    },
  });
  const choose = ({ target }) => {
    state.domain = target.value;
    read();
  };
  const domain = session.domains.length > 1 && h("select", { "aria-label": "Domain", onchange: choose },
    h("option", { value: "" }, "All domains"), session.domains.toSorted().map((name) => h("option", null, name)));

  if (!live) read();
  // The dashboard sends this event when the user returns to the page.
  if (!live) body.addEventListener("return", () => state.entries?.length > PAGE_MAX || read());
  return { search, domain, body, refresh: () => read(), look: () => pending > 0 || state.entries?.length > PAGE_MAX || load() };
}

/** The search field of a list, and its choice of a domain. */
export const tools = ({ search, domain }) => h("div", { class: "tools" }, search, domain);
