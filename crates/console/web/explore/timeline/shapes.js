// The shapes of marks, which differ in outline as well as colour.

import { html } from "../../lib/ui.js";

/** @typedef {import("./history.js").Mark["kind"]} Kind */

const CIRCLE = "M0-9a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";

/** @type {Record<Kind, {label: string, outline: string, symbol: string}>} */
export const SHAPES = {
  accepted: { label: "Accepted write", outline: CIRCLE, symbol: "M-4 0l3 3 5-6" },
  replayed: { label: "Replayed", outline: "M0-11l11 11-11 11-11-11z", symbol: "M-3.5-2h7M-3.5 2h7" },
  rejected: { label: "Rejected", outline: "M-8.5-8.5h17v17h-17z", symbol: "M-4-4l8 8M4-4l-8 8" },
  unknown: { label: "Outcome unknown", outline: "M0-11l11 20h-22z", symbol: "M0-3v4M0 5v.1" },
  conflict: { label: "Lease request rejected", outline: "M-5-9h10l5 9-5 9h-10l-5-9z", symbol: "M-4.5 0h9" },
  read: {
    label: "Read before a conflict",
    outline: "M-11 0q11-15 22 0-11 15-22 0z",
    symbol: "M0-1a1 1 0 1 0 .1 0",
  },
  outside: { label: "Outside change", outline: "M0 11l11-20h-22z", symbol: "M0-6v7M-3-2l3 3 3-3" },
  overwrite: {
    label: "Overwrite with a warning",
    outline: "M0-10l10 7-4 12h-12l-4-12z",
    symbol: "M0-4v4M0 4.5v.1",
  },
};

/** @param {{kind: Kind}} props */
export const Shape = ({ kind }) => html`<g class="shape ${kind}">
  <path class="shape-outline" d=${SHAPES[kind].outline} /><path class="shape-symbol" d=${SHAPES[kind].symbol} />
</g>`;

/** @param {{kind: Kind}} props */
export const MarkIcon = ({ kind }) =>
  html`<svg class="mark-icon" viewBox="-12 -12 24 24" aria-hidden="true"><${Shape} kind=${kind} /></svg>`;
