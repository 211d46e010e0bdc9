// Held and awaited scopes, and who blocks whom.

import { FilterInput } from "../components/filter.js";
import { PageHeader, Section } from "../components/layout.js";
import { Text } from "../components/text.js";
import { DialogHost } from "../explore/dialog-host.js";
import { FreezeButtons } from "../explore/freeze.js";
import { ScopeTree } from "../explore/tree.js";
import { useConnection } from "../lib/connection.js";
import { formatCount } from "../lib/format.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { WaitQueue } from "../waits/queue.js";

export { LeasePage } from "../explore/lease.js";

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
  const search = html`<${FilterInput} label="Search scopes" value=${q} onChange=${(/** @type {string} */ text) => update({ q: text })} />`;
  return html`
    <${PageHeader} title="Leases" description=${counts || "Holders and wait queues"}><${FreezeButtons} /><//>
    <${WaitQueue} />
    <${Section} flush title="Resources" actions=${search}>
      ${prefix && html`<${Breadcrumbs} prefix=${prefix} />`}
      <${ScopeTree} prefix=${prefix} contains=${q} expansion=${{ open, onToggle }} />
    <//>
    <${DialogHost} />`;
}
