// The choice of colour theme, which the browser stores.

import { html, useState } from "../lib/ui.js";

const KEY = "ringfence.theme";
const root = document.documentElement;

/**
 * A browser that blocks storage throws on access. The choice then lasts until the page is closed.
 * @param {(storage: Storage) => string | null | void} use
 */
function withStorage(use) {
  try {
    return use(localStorage) ?? null;
  } catch {
    return null;
  }
}

root.dataset.theme = withStorage((storage) => storage.getItem(KEY)) ?? "system";

export function ThemeSwitch() {
  const [theme, setTheme] = useState(root.dataset.theme);
  /** @param {{currentTarget: HTMLSelectElement}} event */
  function choose({ currentTarget: { value } }) {
    root.dataset.theme = value;
    withStorage((storage) => storage.setItem(KEY, value));
    setTheme(value);
  }
  return html`<select aria-label="Theme" value=${theme} onChange=${choose}>
    <option value="system">System</option>
    <option value="light">Light</option>
    <option value="dark">Dark</option>
  </select>`;
}
