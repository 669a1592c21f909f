// The synchronisation of each domain with its LDAP directory: its state, a mass removal that waits, and skipped entries.

import { call, get } from "./api.js";
import { h, update } from "./dom.js";
import { action, ask, attempt, facts, table } from "./parts.js";
import { ago, count, plural } from "./words.js";

const path = (domain) => `/directories/${encodeURIComponent(domain)}`;

const losses = ({ users, members }) =>
  [users && `${plural(users, "user")} would lose access`, members && `${plural(members, "user")} would leave groups`].filter(Boolean).join(", and ");

function state({ node, report }) {
  if (report.hold) return "A mass removal waits";
  if (report.error) return "Failing";
  return node && report.last_pass && !report.is_behind ? "Synchronised" : "Synchronising";
}

const overview = (all) => table("Directories", ["Domain", "State", "Users", "Groups", "Skipped"], all.map((status) =>
  h("tr", { "data-key": status.domain },
    h("th", { scope: "row", class: "name" }, h("a", { href: `#/directory/${encodeURIComponent(status.domain)}` }, status.domain)),
    h("td", { class: `state-cell ${status.report.hold || status.report.error ? "bad" : ""}` }, state(status)),
    ["users", "groups", "skipped_count"].map((name) => h("td", { class: "number half" }, count(status.report[name]))))));

function details(status) {
  const { domain, node, report } = status;
  const { hold, error, skipped, referrals } = report;
  const confirm = () => ask({
    title: "Confirm the mass removal?", text: `${losses(hold)}. Their data stays, and they get it back when their entries return.`,
    button: "Remove", kind: "danger", done: "The removal has begun.", work: () => call("POST", `${path(domain)}/confirm`, { id: hold.id }),
  });
  return [
    h("h1", null, `Directory of ${domain}`),
    h("ul", { class: "warnings" },
      hold && h("li", { class: "error", "data-key": "hold" },
        h("b", null, `A mass removal waits: ${losses(hold)}.`),
        h("p", null, `For example: ${hold.examples.join(", ")}. If this is not intended, repair the directory or its settings.`),
        h("p", null, action("accounts", "Confirm the removal", confirm, "danger"))),
      error && h("li", { class: "error", "data-key": "error" }, h("b", null, "The last pass has failed."), h("p", null, error))),
    facts(["State", state(status)], ["Node", node ?? "none at the moment"], report.server && ["Server", report.server],
      ["Last complete pass", report.last_success ? ago(report.last_success) : "none yet"], ["Users with access", count(report.users)],
      ["Disabled", count(report.disabled)], ["Removed", count(report.removed)], ["Groups", count(report.groups)]),
    h("p", null, action("accounts", "Synchronise now", () => attempt(() => call("POST", `${path(domain)}/sync`, {}), "The pass has begun."))),
    referrals.length > 0 && h("p", { class: "soft" }, `Referrals are not followed: ${referrals.join(", ")}`),
    skipped.length > 0 && [
      h("h2", null, plural(report.skipped_count, "skipped entry", "skipped entries")),
      table("Skipped entries", ["Entry", "Reason"], skipped.map(({ entry, reason }) =>
        h("tr", { "data-key": entry }, h("th", { scope: "row", class: "long" }, h("bdi", null, entry)), h("td", { class: "wide" }, reason)))),
    ],
  ];
}

export function directory(main, entry) {
  async function look() {
    const all = entry ? [{ domain: entry }] : (await get("/directories")).directories;
    if (all.length === 1) return update(main, details(await get(path(all[0].domain))));
    const none = h("p", { class: "soft" }, "No domain has a directory. The manual describes them under “LDAP and Active Directory”.");
    return update(main, h("h1", null, "Directories"), all.length ? overview(all) : none);
  }
  return { look, every: 3_000 };
}
