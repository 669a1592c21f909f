// Opens each page of the manual in Chromium. Each picture must be drawn, and each link must lead to a page and its heading.
// Usage: node manual.mjs DIR PORT [SCREENSHOTS]   (the directory of the cluster that `browser` starts; the HTTP port of node-0)
// DOCS names the directory of the manual's sources.
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { chromium } from "playwright-core";
import { inspectPage } from "./inspect.mjs";

const [, port, pictures] = process.argv.slice(2);
const site = `http://localhost:${port}`;

// As root, and only then, Chromium does not start with its sandbox.
const args = process.getuid() === 0 ? ["--no-sandbox"] : [];
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
const page = await browser.newPage({ viewport: { width: 1200, height: 800 } });
page.setDefaultTimeout(Number(process.env.WAIT_MS ?? 60_000));

/** The ids, links and pictures of the open page. It runs in the page. */
const readPage = () => ({
  ids: [...document.querySelectorAll("[id]")].map(({ id }) => id),
  links: [...document.links].filter(({ origin }) => origin === location.origin).map(({ href }) => href),
  images: [...document.images].map(({ src, alt, naturalWidth }) => ({ src, alt, isDrawn: naturalWidth > 0 })),
});

// A loop over a Set also visits the elements that it adds.
const paths = new Set(["/manual"]);
const visited = new Map();
const faults = [];
for (const path of paths) {
  const response = await page.goto(site + path);
  if (!response.ok()) faults.push(`${path} has the status ${response.status()}`);

  const content = await page.evaluate(readPage);
  visited.set(path, content);
  if (path.startsWith("/manual")) for (const link of content.links) paths.add(new URL(link).pathname);
}

const drawn = new Set();
for (const [path, { links, images }] of visited) {
  if (!path.startsWith("/manual")) continue;

  for (const { pathname, hash } of links.map((link) => new URL(link))) {
    const id = decodeURIComponent(hash.slice(1));
    if (id && !visited.get(pathname).ids.includes(id)) faults.push(`${path} links to the missing heading ${pathname}${hash}`);
  }
  for (const { src, alt, isDrawn } of images) {
    if (isDrawn && alt) drawn.add(new URL(src).pathname);
    else faults.push(`${path} does not show ${src}, or lacks its description`);
  }
}
assert.deepEqual(faults, []);

// The manual replaces a picture that is not built in by its description, so the loop above would not see it.
const docs = process.env.DOCS;
const sources = ["../README.md", ...readdirSync(docs).filter((name) => name.endsWith(".md"))];
const markdown = sources.map((name) => readFileSync(`${docs}/${name}`, "utf8")).join("\n");
const referenced = [...markdown.matchAll(/!\[[^\]]*\]\((?:docs\/)?([^)]+)\)/g)].map(([, file]) => file);
assert.ok(referenced.includes("cluster.svg"), "the references to pictures were not found");
for (const file of referenced) {
  assert.ok(drawn.has(`/manual/${file}`), `no page shows ${file}`);
}
console.log(`${visited.size} pages have working links, and ${drawn.size} pictures are drawn`);

await page.goto(`${site}/manual/readme`);
await inspectPage(page, "manual-readme", pictures);
await browser.close();
