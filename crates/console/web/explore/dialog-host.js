// Keeps a dialog, and the values that it shows, in place when a poll changes or removes the row that opened it.

import { Store, useStore } from "../lib/store.js";
import { useEffect } from "../lib/ui.js";

/** @import { Children } from "../lib/ui.js" */

const current = new Store(/** @type {Children} */ (null));

/** @param {Children} dialog */
export const openDialog = (dialog) => current.set(dialog);

export const closeDialog = () => current.set(null);

/** Renders the open dialog, and closes it when the viewer leaves the page. */
export function DialogHost() {
  useEffect(() => closeDialog, []);
  return useStore(current);
}
