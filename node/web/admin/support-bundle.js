// The download of a support bundle, with the parts that the last bundle lacks.

import { get } from "./api.js";
import { h } from "./dom.js";
import { attempt } from "./parts.js";

/** The time for which the browser can read a download, in milliseconds. */
const DOWNLOAD_MS = 60_000;

function save(archive) {
  const bytes = Uint8Array.from(atob(archive), (char) => char.charCodeAt(0));
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/gzip" }));
  const time = new Date().toISOString().replace(/:|\.\d+/g, "");
  h("a", { href, download: `muster-support-${time}.tar.gz` }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

/** Returns a function that makes the section. `redraw` draws the page that contains it. */
export function supportBundle(redraw) {
  let missing = [], isCollecting = false;

  async function download() {
    if (isCollecting) return;
    isCollecting = true;
    redraw();

    const bundle = await attempt(() => get("/cluster/support-bundle"), "The support bundle is collected.");
    if (bundle) save(bundle.archive);

    missing = bundle?.missing ?? [];
    isCollecting = false;
    redraw();
  }

  return () => h("section", { "data-key": "support-bundle" },
    h("h2", null, "Support bundle"),
    h("p", { class: "soft" }, "One archive has the versions, settings, metrics and recent warnings of all nodes, without secrets and messages. ",
      h("button", { type: "button", onclick: download }, isCollecting ? "Collecting…" : "Download support bundle")),
    h("div", { role: "status" }, missing.map(({ node, part, reason }) =>
      h("p", { class: "error" }, `Missing from ${node}: ${part}. ${reason}`))));
}
