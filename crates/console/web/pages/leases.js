// Held and awaited scopes, and who blocks whom.

import { PageHeader, Section } from "../components/layout.js";
import { Text } from "../components/text.js";
import { FreezeButton } from "../explore/actions.js";
import { DialogHost } from "../explore/dialog-host.js";
import { WaitQueue } from "../explore/queue.js";
import { ScopeTree } from "../explore/tree.js";
import { useConnection } from "../lib/connection.js";
import { formatCount } from "../lib/format.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { html, useEffect, useState } from "../lib/ui.js";

export { LeasePage } from "../explore/lease.js";

const SEARCH_DELAY_MS = 250;

/** @param {{value: string, onSearch: (text: string) => void}} props */
function Search({ value, onSearch }) {
  const [text, setText] = useState(value);
  useEffect(() => setText((typed) => (typed.trim() === value ? typed : value)), [value]);
  useEffect(() => {
    if (text.trim() === value) return;
    const timer = setTimeout(() => onSearch(text.trim()), SEARCH_DELAY_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return html`<input type="search" class="tree-search" aria-label="Search scopes" placeholder="Search scopes"
    spellcheck=${false} maxlength="512" value=${text}
    onInput=${(/** @type {{currentTarget: HTMLInputElement}} */ event) => setText(event.currentTarget.value)} />`;
}

/** @param {{prefix: string}} props */
function Breadcrumbs({ prefix }) {
  const segments = prefix.split(/(?<=\/)/);
  return html`<nav class="breadcrumbs" aria-label="Prefix">
    <a href=${urls.leases()}>All scopes</a>
    ${segments.map(
      (segment, index) => html`<a href=${urls.leases({ prefix: segments.slice(0, index + 1).join("") })}
        aria-current=${index === segments.length - 1 ? "page" : null}><${Text} mono value=${segment} /></a>`,
    )}
  </nav>`;
}

export function LeasesPage() {
  const { searchParams } = useLocation();
  const { summary, live } = useConnection();
  const prefix = searchParams.get("prefix") ?? "";
  const q = searchParams.get("q") ?? "";
  const open = searchParams.get("open")?.split(",") ?? [];

  /** @param {Record<string, string>} changes */
  const update = (changes) =>
    navigate(urls.leases({ ...Object.fromEntries(new URLSearchParams(location.search)), ...changes }), {
      replace: true,
    });
  /** @param {string} path */
  const onToggle = (path) =>
    update({
      open: (open.includes(path) ? open.filter((other) => !other.startsWith(path)) : [...open, path]).join(),
    });

  const counts =
    summary &&
    live &&
    `${formatCount(summary.held_leases)} held, ${formatCount(summary.waiting_leases)} waiting`;
  const search = html`<${Search} value=${q} onSearch=${(/** @type {string} */ text) => update({ q: text })} />`;
  return html`
    <${PageHeader} title="Leases" description=${counts || "Holders and wait queues"}><${FreezeButton} /><//>
    <${WaitQueue} />
    <${Section} flush title="Resources" actions=${search}>
      ${prefix && html`<${Breadcrumbs} prefix=${prefix} />`}
      <${ScopeTree} prefix=${prefix} contains=${q} expansion=${{ open, onToggle }} />
    <//>
    <${DialogHost} />`;
}
