// The ring: the outer arcs are what each node owns, the inner ones where the replicas are.

import { h } from "./dom.js";

const FULL = 2 * Math.PI;

function arc(radius, from, to) {
  const point = (angle) => `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
  // An arc that ends at its start is not drawn, so a full circle needs two halves.
  const half = (end) => `A ${radius} ${radius} 0 0 1 ${point(end)}`;
  return `M ${point(from)} ${half((from + to) / 2)} ${half(to)}`;
}

export function ring({ ring, nodes }) {
  const slots = ring.owners.length;
  const shares = ring.nodes.map((_, node) => ring.owners.filter((owner) => owner === node).length);
  const copies = ring.nodes.map((_, node) => ring.nodes.map((_, backup) =>
    ring.owners.filter((owner, slot) => owner === node && ring.backups[slot] === backup).length));
  const arcs = [], words = [];
  let at = 0;
  shares.forEach((share, node) => {
    if (!share) return;
    const gap = share < slots ? 0.012 : 0;
    const end = at + (share / slots) * FULL;
    arcs.push(h("path", { "data-key": `o${node}`, class: `owner node-${node % 8}`, d: arc(44, at + gap, end - gap) }));
    words.push(`${ring.nodes[node]} owns ${Math.round((share / slots) * 100)} %`);
    let inner = at;
    copies[node].forEach((copied, backup) => {
      if (!copied) return;
      const until = inner + (copied / slots) * FULL;
      arcs.push(h("path", { "data-key": `b${node}-${backup}`, class: `backup node-${backup % 8}`, d: arc(35, inner + gap, until - gap) }));
      inner = until;
    });
    at = end;
  });
  const up = nodes.filter((node) => node.state === "up").length;
  return h("svg", { viewBox: "-50 -50 100 100", role: "img", "aria-label": `The ring: ${words.join(", ")}` },
    arcs,
    h("text", { "data-key": "n", y: 3, class: "big" }, `${up}/${nodes.length}`),
    h("text", { "data-key": "t", y: 13 }, "nodes up"));
}
