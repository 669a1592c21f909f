// The settings of the nodes, and the source of each value.

import { get } from "./api.js";
import { h, update } from "./dom.js";
import { plural } from "./words.js";

/** As the file has it. */
const written = (value) => (value === null ? "none" : typeof value === "string" ? value || "empty" : JSON.stringify(value, null, 1).replace(/\n */g, " "));

export function settings(main, head) {
  let seen = null, isAll = false, wanted = "";
  const search = h("input", {
    type: "search", placeholder: "Find a setting", "aria-label": "Find a setting", autocomplete: "off", spellcheck: "false",
    oninput: () => { wanted = search.value.trim().toLowerCase(); draw(); },
  });
  const everything = h("input", { type: "checkbox", onchange: () => { isAll = everything.checked; draw(); } });
  const body = h("div");

  const source = ({ source, place }) => ({
    default: "default", file: `file, ${place}`, environment: `environment, ${place}`,
  })[source];

  function entry({ key, values }) {
    const isOne = values.length === 1;
    return h("div", { "data-key": key },
      h("dt", null, key.split(".").at(-1)),
      values.map((of, index) => h("dd", { "data-key": index }, h("code", null, written(of.value)),
        h("small", null, isOne ? source(of) : `${of.nodes.join(", ")}: ${source(of)}`))));
  }

  function draw() {
    if (!seen) return;
    const isShown = ({ key, values }) =>
      key.includes(wanted) && (isAll || wanted || values.some(({ source }) => source !== "default"));
    const shown = seen.settings.filter(isShown);
    const sections = Map.groupBy(shown, ({ key }) => key.slice(0, key.lastIndexOf(".")));
    update(body,
      shown.length
        ? [...sections].map(([name, entries]) => h("section", { "data-key": name },
          h("h2", null, title(name, entries)), h("dl", { class: "settings" }, entries.map(entry))))
        : h("p", { class: "soft" }, `No setting has “${wanted}” in its name.`),
      h("p", { class: "soft" }, `${plural(seen.settings.length, "setting")}. To change one, edit `,
        [...new Set(Object.values(seen.files))].map((file, index) => [index ? ", " : "", h("code", null, file)]),
        " and restart the node. The manual explains each setting."));
  }

  /** `listener.0` becomes `listener 1`. */
  const title = (name) => name.replace(/\.(\d+)$/, (_, index) => ` ${Number(index) + 1}`);

  async function look() {
    seen = await get("/cluster/settings");
    if (!body.isConnected && !main.childNodes.length) {
      update(main, head);
      main.append(h("div", { class: "tools" }, search, h("label", { class: "check" }, everything, "show defaults")), body);
    }
    draw();
  }
  return { look, every: 30_000 };
}
