// The imports and restores that are running, or were interrupted.

import { get } from "./api.js";
import { h } from "./dom.js";
import { table } from "./parts.js";
import { count, date } from "./words.js";

const row = ({ domain, kind, state, percent, addresses, since, fix }) => h("tr", { "data-key": domain },
  h("th", { scope: "row" }, domain),
  h("td", { class: "wide" }, `${kind}, ${state}`, fix && [h("br"), h("small", null, fix)]),
  h("td", null, `${percent} %`),
  h("td", null, count(addresses)),
  h("td", null, date(since)));

/** The section for one domain, or for all domains of the user. It is empty while nothing is unfinished. */
export async function imports(domain) {
  // The rest of the page must work while the store is unavailable.
  const { imports: all } = await get("/imports").catch((error) => (error.status === 503 ? { imports: [] } : Promise.reject(error)));
  const shown = all.filter((one) => !domain || one.domain === domain);

  return shown.length > 0 && h("section", { "data-key": "imports" },
    h("h2", null, "Imports and restores"),
    table("Imports and restores", ["Domain", "Work", "Progress", "Addresses out of service", "Since"], shown.map(row)));
}
