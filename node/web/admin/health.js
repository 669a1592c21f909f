// Errors and warnings with their fixes, and the certificates.

import { get } from "./api.js";
import { h, update } from "./dom.js";
import { table, views } from "./parts.js";
import { settings } from "./settings.js";
import { plural } from "./words.js";

const expiry = (days) => (days < 0 ? `expired ${plural(-days, "day")} ago` : `in ${plural(days, "day")}`);

const head = (view) => views("Health", `#/health${view}`, ["#/health", "Status"], ["#/health/settings", "Settings"]);

export function health(main, entry) {
  if (entry === "settings") return settings(main, [h("h1", null, "Settings"), head("/settings")]);
  async function look() {
    const { warnings, nodes } = await get("/cluster/health");
    const certificates = Object.entries(nodes).flatMap(([node, health]) =>
      (health?.certificates ?? []).map((certificate) => ({ node, ...certificate })));
    certificates.sort((one, other) => one.days - other.days);
    // Nodes often share certificates, or have certificates that were created together.
    const groups = Object.values(Object.groupBy(certificates, ({ days, for: seen }) => `${days} ${seen}`));
    const errors = warnings.filter(({ level }) => level === "error").length;
    update(main,
      h("div", { role: "status" }, h("h1", null, errors ? plural(errors, "error") : warnings.length ? plural(warnings.length, "warning") : "The cluster is healthy")),
      head(""),
      !warnings.length && h("p", { class: "soft" }, "All nodes and the store are available, and no certificate expires soon."),
      h("ul", { class: "warnings" }, warnings.map(({ level, what, fix }) =>
        h("li", { "data-key": what, class: level }, h("b", null, what), fix && h("p", null, fix)))),
      certificates.length > 0 && [
        h("h2", null, "Certificates"),
        table("Certificates", ["Expires", "Used for", "Nodes", "Files"], groups.map((group) => {
          const [{ days, until, for: seen }] = group;
          return h("tr", { "data-key": `${days} ${seen}` },
            h("th", { scope: "row", class: days < 14 ? "bad" : "" }, expiry(days)),
            h("td", { class: "state-cell", title: until }, seen),
            h("td", { class: "long" }, group.map(({ node }) => node).join(", ")),
            h("td", { class: "wide" }, [...new Set(group.map(({ file }) => file))].map((file) => h("div", null, file))));
        })),
      ]);
  }
  return { look, every: 10_000 };
}
