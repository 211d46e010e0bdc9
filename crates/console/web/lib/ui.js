// Preact and htm. Templates escape invisible characters in all text, so that no page can omit it.

import htm from "../vendor/htm.js";
import { h } from "../vendor/preact.js";
import { visible } from "./text.js";

export { Fragment, render } from "../vendor/preact.js";
export * from "../vendor/hooks.js";

/** @typedef {import("../vendor/preact.js").ComponentChildren} Children */

/**
 * Line feeds stay, because templates contain them. The `Text` component escapes those too.
 * @param {any} child
 * @returns {any}
 */
function reveal(child) {
  if (typeof child === "string") return child.split("\n").map(visible).join("\n");
  return Array.isArray(child) ? child.map(reveal) : child;
}

/** @type {(type: any, props: any, ...children: any[]) => any} */
function element(type, props, ...children) {
  if (typeof type !== "string") return h(type, props, ...children);
  const labels = props && { title: reveal(props.title), "aria-label": reveal(props["aria-label"]) };
  return h(type, { ...props, ...labels }, ...children.map(reveal));
}

export const html = htm.bind(element);
