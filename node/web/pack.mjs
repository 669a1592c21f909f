// Gathers the files of the chat, compressed, for the build of the server.
// Usage: node pack.mjs FROM TO OMEMO   (FROM has node_modules; TO is replaced; OMEMO gets the library for OMEMO)
import { cpSync, mkdirSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { checkBundled } from "./bundled.mjs";

const [from, to, omemo] = process.argv.slice(2);
const here = dirname(fileURLToPath(import.meta.url));
const converse = join(from, "node_modules/converse.js");
const wanted = /^(converse\.min\.(js|css)|emoji\.json|(chunkjs|images|sounds|webfonts)\/.*)$/;
const compressible = /\.(js|css|json|svg|html|ttf)$/;

function add(name, path) {
  const content = readFileSync(path);
  mkdirSync(dirname(join(to, name)), { recursive: true });
  if (compressible.test(name)) writeFileSync(join(to, `${name}.gz`), gzipSync(content, { level: 9 }));
  else writeFileSync(join(to, name), content);
}

checkBundled(converse);
rmSync(to, { recursive: true, force: true });
for (const name of readdirSync(join(here, "chat"))) if (name !== "chat.html") add(name, join(here, "chat", name));
add("LICENSE-converse.js", join(converse, "LICENSE"));
const dist = join(converse, "dist");
for (const name of readdirSync(dist, { recursive: true })) {
  if (wanted.test(name) && !name.endsWith(".map") && statSync(join(dist, name)).isFile()) add(name, join(dist, name));
}

// The library for OMEMO has the licence GPL-3.0, so it stays outside the program.
for (const name of ["libomemo.esm.min.js", "curve25519_compiled.wasm"]) cpSync(join(dist, name), join(omemo, name));
cpSync(join(here, "LICENSE-libomemo.txt"), join(omemo, "LICENSE-libomemo.txt"));

// This file tells make that the directory is complete.
add("chat.html", join(here, "chat/chat.html"));
