// The name of the current page, which the shell puts in the tab title.

import { Store } from "./store.js";
import { useEffect } from "./ui.js";

export const pageTitle = new Store("");

/** @param {string} title */
export const useTitle = (title) => useEffect(() => pageTitle.set(title), [title]);
