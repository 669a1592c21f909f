// Errors and warnings with their fixes, the checks of `muster doctor`, the certificates and the background tasks.

import { call, get } from "./api.js";
import { h, update } from "./dom.js";
import { action, attempt, table } from "./parts.js";
import { supportBundle } from "./support-bundle.js";
import { ago, plural } from "./words.js";

const expiry = (days) => (days < 0 ? `expired ${plural(-days, "day")} ago` : `in ${plural(days, "day")}`);

const CHECKS = { dns: "DNS", certificates: "Certificates", ports: "Ports", federation: "Federation", turn: "TURN", clocks: "Clocks", store: "Store", uploads: "Uploads", directory: "Directory", sites: "Sites" };
const RESULTS = { error: "Error", warning: "Warning", ok: "Passed", skipped: "Not checked" };

const isProblem = ({ level }) => level === "error" || level === "warning";

/** A row for each check, with its worst result. Its problems are in the list above the table. */
const checks = (findings) => table("Checks", ["Check", "Result", "Details"], Object.entries(CHECKS).map(([name, title]) => {
  const own = findings.filter(({ check }) => check === name);
  const worst = Object.keys(RESULTS).find((level) => own.some((finding) => finding.level === level)) ?? "skipped";
  return h("tr", { "data-key": name },
    h("th", { scope: "row" }, title),
    h("td", { class: `state-cell ${isProblem({ level: worst }) ? "bad" : ""}` }, RESULTS[worst]),
    h("td", { class: "wide" }, own.filter((finding) => !isProblem(finding)).map(({ level, what, fix }) =>
      h("div", { class: level === "skipped" && "soft" }, `${what} ${fix}`))));
}));

/** A row for each task of each node, the failing and overdue ones first. */
function tasks(nodes) {
  const all = Object.entries(nodes).flatMap(([node, health]) => (health?.tasks ?? []).map((task) => ({ node, ...task })));
  const faults = (task) => task.failing + task.overdue;
  all.sort((one, other) => faults(other) - faults(one) || one.name.localeCompare(other.name));
  return h("details", { "data-key": "tasks" },
    h("summary", null, `${plural(all.length, "background task")}, ${all.filter(faults).length} failing`),
    table("Background tasks", ["Task", "State", "Node", "Last success", "Last error"], all.map((task) =>
      h("tr", { "data-key": `${task.name} ${task.node}` },
        h("th", { scope: "row" }, task.name),
        h("td", { class: `state-cell ${faults(task) ? "bad" : ""}` }, task.overdue ? "Overdue" : task.failing ? "Failing" : task.running ? "Running" : "Complete"),
        h("td", null, task.node),
        h("td", null, task.last_success_at && ago(task.last_success_at / 1000)),
        h("td", { class: "wide" }, task.last_error && `${ago(task.last_error_at / 1000)}: ${task.last_error}`)))));
}

export function health(main) {
  let status, report, failure, isChecking = false;
  const bundle = supportBundle(draw);

  /** The probes can take some seconds, so the page does not wait for them. */
  async function check(request) {
    isChecking = true;
    draw();
    await request().then((answer) => { [report, failure] = [answer, null]; }, (error) => { failure = error.message; });
    isChecking = false;
    draw();
  }

  async function look() {
    status = await get("/cluster/health");
    if (isChecking) draw();
    else check(() => get("/cluster/checks"));
  }

  function draw() {
    const { nodes } = status;
    const findings = [...status.warnings, ...(report?.findings ?? [])];
    const warnings = findings.filter(isProblem).sort((one, other) => one.level.localeCompare(other.level));
    const certificates = Object.entries(nodes).flatMap(([node, health]) =>
      (health?.certificates ?? []).map((certificate) => ({ node, ...certificate })));
    certificates.sort((one, other) => one.days - other.days);
    // Nodes often share certificates, or have certificates that were created together.
    const groups = Object.values(Object.groupBy(certificates, ({ days, for: seen }) => `${days} ${seen}`));
    const errors = warnings.filter(({ level }) => level === "error").length;
    update(main,
      h("div", { role: "status" }, h("h1", null, errors ? plural(errors, "error") : warnings.length ? plural(warnings.length, "warning") : "The cluster is healthy")),
      !warnings.length && h("p", { class: "soft" }, "All nodes and the store are available, and no certificate expires soon."),
      h("ul", { class: "warnings" }, warnings.map(({ level, what, fix }) =>
        h("li", { "data-key": what, class: level }, h("b", null, what), fix && h("p", null, fix)))),
      h("h2", null, "Checks"),
      h("p", { class: failure ? "error" : "soft" }, failure ?? (report ? `Last run on ${report.node}: ${ago(report.at)}. ` : "The checks are running. "),
        report && action("nodes", "Check again", async () => {
          const answer = await attempt(() => call("POST", "/cluster/checks", {}), "The checks have ended.");
          if (answer) report = answer;
          draw();
        })),
      report && checks(findings),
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
      ],
      tasks(nodes),
      bundle());
  }
  return { look, every: 10_000 };
}
