// The current wait of a lease, a run or a job, as `ringfence why` explains it.

import { Section } from "../components/layout.js";
import { ResourceLink } from "../components/links.js";
import { Sentence } from "../components/sentence.js";
import { ShortList } from "../components/short-list.js";
import { Loaded } from "../components/states.js";
import { Text } from "../components/text.js";
import { formatCount } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { Blocker } from "./blocker.js";
import { Causes, useExplanation } from "./causes.js";

/** @import { ChainLink, Explanation, Remedy, Wait } from "./types.js" */

const INTERVAL_MS = 3000;
/** A deeper link is not indented further, so that it still fits a phone. */
const MAX_INDENTS = 4;
/** The server lists at most this many waits. */
const MAX_WAITS = 10;

/** @param {{link: ChainLink, receivedAt: number}} props */
const Link = ({ link, receivedAt }) => html`<li class="blocker"
  style=${{ marginLeft: `${Math.min(link.depth, MAX_INDENTS)}rem` }}>
  <${Blocker} blocker=${link.conflict} name=${link.run_name} isRoot=${link.is_root} receivedAt=${receivedAt}>
    <${Causes} causes=${link.causes} />
  <//>
</li>`;

/** @param {{wait: Wait}} props */
function Unlisted({ wait: { blockers, blocker_count: count } }) {
  const direct = blockers.filter((link) => link.depth === 0);
  if (count <= direct.length) return null;

  const scope = direct.at(-1)?.conflict.held_scope;
  return html`<p class="muted">
    These are the first ${direct.length} of the ${formatCount(count)} leases ahead.
    ${scope && html`${" "}See the whole queue of <${ResourceLink} resource=${scope} />.`}
  </p>`;
}

/** @param {{wait: Wait, receivedAt: number}} props */
const Chain = ({ wait, receivedAt }) => html`<p><${Sentence} value=${wait.text} /></p>
  <${ShortList} class="stack" noun="blockers" limit=${25}
    items=${wait.blockers.map((link) => html`<${Link} key=${link.conflict.lease} link=${link} receivedAt=${receivedAt} />`)} />
  <${Unlisted} wait=${wait} />`;

/** @param {Remedy} remedy */
const showRemedy = ({ text, command }) =>
  html`<p class="remedy"><${Sentence} value=${text} /><br /><code><${Text} ordered value=${command} /></code></p>`;

/**
 * Renders nothing while the object waits for nothing, or after it is evicted.
 * @param {{id: string}} props
 */
export function Why({ id }) {
  const query = useExplanation(id, INTERVAL_MS);
  const { data, error, receivedAt } = query;
  const isWaiting = data && data.causes.length + data.waits.length > 0;
  const hasFailed = error && error.status !== 404;
  if (!isWaiting && !hasFailed) return null;

  return html`<${Section} title="Why it waits">
    <${Loaded} query=${query}>${(/** @type {Explanation} */ { text, causes, waits, remedies }) => html`
      <p><strong><${Sentence} value=${text} /></strong></p>
      <${Causes} causes=${causes} />
      ${waits.map((wait) => html`<${Chain} key=${wait.lease.id} wait=${wait} receivedAt=${receivedAt} />`)}
      ${waits.length >= MAX_WAITS && html`<p class="muted">Only the first ${MAX_WAITS} waits are explained.</p>`}
      ${remedies.map(showRemedy)}`}<//>
  <//>`;
}
