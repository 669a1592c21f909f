// The usage of each domain in a month, for invoices. Each site has its own.

import { get, session } from "./api.js";
import { h, update } from "./dom.js";
import { list } from "./list.js";
import { chooser, heading } from "./parts.js";
import { day, size } from "./words.js";

/** An invoice needs all digits. */
const exact = new Intl.NumberFormat("en");

const row = (usage) => [
  h("th", { scope: "row", class: "wide" }, usage.domain, usage.added && h("small", { class: "below" }, `added ${day(usage.added)}`)),
  [usage.active_accounts, usage.messages].map((value) => h("td", { class: "number" }, exact.format(value))),
  [usage.archive_bytes, usage.file_bytes].map((bytes) => h("td", { class: "number" }, bytes === null ? "–" : size(bytes))),
  h("td", { class: "minor" }, usage.sampled_at ? day(usage.sampled_at) : "no sample"),
];

export function usage(main, month = new Date().toISOString().slice(0, 7), site) {
  const isOwnSite = !site || site === session.site;
  const query = isOwnSite ? { month } : { month, site };
  const shown = list({
    path: "/usage", query, key: "domains", id: "domain", live: true, row, empty: "No usage is recorded for this month.",
    label: "Usage", columns: ["Domain", "Active accounts", "Messages", "Archives", "Files", "Last sample"],
  });
  const download = () => h("a", { href: `/api/v1/usage?${new URLSearchParams({ month, format: "csv" })}`, download: true }).click();
  // The page and the list change independently, so each has its own element.
  const head = h("div");
  main.append(head, shown.body);

  async function look() {
    const [{ months }] = await Promise.all([get(`/usage?${new URLSearchParams({ ...query, limit: 1 })}`), shown.look()]);

    update(head,
      heading(`Usage in ${month}`,
        chooser("Month", [...new Set([month, ...months])], month, "usage"),
        chooser("Site", session.sites, site ?? session.site, `usage/${encodeURIComponent(month)}`),
        isOwnSite && h("button", { type: "button", onclick: download }, "Download CSV")),
      h("p", { class: "soft" }, "Months are in UTC. Archives and files show the largest sample of the month.",
        session.sites.length > 1 && " Each site counts its own users, so add the rows of all sites."));
  }
  return { look, every: 60_000 };
}
