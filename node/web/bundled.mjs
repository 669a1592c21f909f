// Compares `bundled.json`, from which the SBOM is made, with the bundle of Converse.js.
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { join, parse } from "node:path";

/** The libraries that state their version in their code. */
const STATED_VERSIONS = {
  "@lit/reactive-element": /reactiveElementVersions\?\?=\[\]\)\.push\("([\d.]+)"/g,
  bootstrap: /const VERSION = '([\d.]+)'/g,
  dompurify: /DOMPurify\.version = '([\d.]+)'/g,
  filesize: /\* filesize\n(?: \*.*\n)*? \* @version ([\d.]+)/g,
  "lit-element": /litElementVersions\?\?=\[\]\)\.push\("([\d.]+)"/g,
  "lit-html": /litHtmlVersions\?\?=\[\]\)\.push\("([\d.]+)"/g,
  localforage: /localForage -- .*\s+Version ([\d.]+)/g,
  sizzle: /Sizzle CSS Selector Engine v([\d.]+)/g,
};

/** A copyright notice. The texts of licences use the word in other ways. */
const NOTICE = /((?:@copyright|\bCopyright) .*)/g;

const readJson = (path) => JSON.parse(readFileSync(path, "utf8"));
const captures = (text, pattern) => [...new Set(Array.from(text.matchAll(pattern), (match) => match[1]))].sort();

/** Throws if the list does not describe the bundle in `converse`, the directory of the package. */
export function checkBundled(converse) {
  const list = readJson(new URL("bundled.json", import.meta.url));
  const { sources, sourcesContent } = readJson(join(converse, "dist/converse.min.js.map"));
  const code = sourcesContent.join("\n");
  const check = (what, listed, found) =>
    assert.deepEqual(listed, found, `bundled.json has ${listed} as ${what}, but the bundle has ${found}. See node/web/README.md.`);

  check("the version of Converse.js", list["converse.js"], readJson(join(converse, "package.json")).version);

  // One source is itself a bundle. Its comments name its modules.
  const paths = [...sources, ...captures(code, /^;?\/\/ [A-Z]+ MODULE: (.*)/gm)].join("\n");
  check("the modules", Object.keys(list.modules).sort(), captures(paths, /node_modules\/((?:@[^/]+\/)?[^/\n]+)/g));

  const libraries = { ...list.modules, ...list.copies };
  for (const [name, pattern] of Object.entries(STATED_VERSIONS)) {
    check(`the version of ${name}`, [libraries[name].version], captures(code, pattern));
  }

  // Copied code has no path of its own. Its copyright notice reveals it.
  const holders = Object.values({ ...libraries, ...list.excerpts }).flatMap(({ copyright }) => copyright ?? []);
  const unlisted = captures(code, NOTICE).filter((notice) => !holders.some((holder) => notice.includes(holder)));
  assert.deepEqual(unlisted, [], `bundled.json has no library for these notices in the bundle: ${unlisted}. See node/web/README.md.`);

  const fonts = readdirSync(join(converse, "dist/webfonts")).map((file) => parse(file).name);
  check("the fonts", Object.keys(list.fonts).sort(), fonts.sort());
}
