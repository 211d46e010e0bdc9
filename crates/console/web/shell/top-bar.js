// The search field and the time zone, above every page.

import { Icon } from "../components/icon.js";
import { formatZone } from "../lib/format.js";
import { refreshAll } from "../lib/poll.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { isOperator } from "../lib/session.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/ui.js";

function SearchBox() {
  const { pathname, searchParams } = useLocation();
  const current = pathname === urls.search() ? (searchParams.get("q") ?? "") : "";
  const [text, setText] = useState(current);
  useLayoutEffect(() => setText(current), [pathname, current]);

  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  useLayoutEffect(() => {
    /** @param {KeyboardEvent} event */
    function focusOnSlash(event) {
      const isBusy =
        event.target instanceof Element && event.target.closest("input, select, textarea, dialog");
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey || isBusy) return;
      event.preventDefault();
      input.current?.focus();
      input.current?.select();
    }
    document.addEventListener("keydown", focusOnSlash);
    return () => document.removeEventListener("keydown", focusOnSlash);
  }, []);

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    const q = input.current?.value.trim();
    if (q && q === current) refreshAll();
    else if (q) navigate(urls.search({ q }));
  }

  return html`<form class="search-box" role="search" aria-label="Console" onSubmit=${submit}>
    <${Icon} name="search" />
    <input type="search" ref=${input} aria-label="Find an ID, key, job, run or resource" aria-keyshortcuts="/"
      placeholder="Find an ID, key, job, run or resource" enterkeyhint="search" spellcheck=${false} autocapitalize="off"
      autocomplete="off" maxlength="512" value=${text}
      onInput=${(/** @type {{currentTarget: HTMLInputElement}} */ event) => setText(event.currentTarget.value)} />
  </form>`;
}

/** The operator has no tenant, and so nothing to search. */
export const TopBar = () => html`<div class="top-bar">
  ${!isOperator() && html`<${SearchBox} />`}
  <p class="time-zone small muted" title=${Intl.DateTimeFormat().resolvedOptions().timeZone}>
    <span>Times in </span>${formatZone(Date.now())}
  </p>
</div>`;
