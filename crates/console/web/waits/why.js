// The current wait of a lease, a run or a job, as `ringfence why` explains it.

import { Section } from "../components/layout.js";
import { ShortList } from "../components/short-list.js";
import { Loaded } from "../components/states.js";
import { Text } from "../components/text.js";
import { html } from "../lib/ui.js";
import { Blocker } from "./blocker.js";
import { Causes, useExplanation } from "./causes.js";

/** @import { ChainLink, Explanation, Remedy, Wait } from "./types.js" */

const INTERVAL_MS = 3000;
/** A deeper link is not indented further, so that it still fits a phone. */
const MAX_INDENTS = 4;

/** @param {{link: ChainLink, receivedAt: number}} props */
const Link = ({ link, receivedAt }) => html`<li class="blocker"
  style=${{ marginLeft: `${Math.min(link.depth, MAX_INDENTS)}rem` }}>
  <${Blocker} blocker=${link.conflict} name=${link.run_name} isRoot=${link.is_root} receivedAt=${receivedAt}>
    <${Causes} causes=${link.causes} />
  <//>
</li>`;

/** @param {{wait: Wait, receivedAt: number}} props */
const Chain = ({ wait, receivedAt }) => html`<p><${Text} value=${wait.text} /></p>
  <${ShortList} class="stack" noun="blockers" limit=${25}
    items=${wait.blockers.map((link) => html`<${Link} key=${link.conflict.lease} link=${link} receivedAt=${receivedAt} />`)} />`;

/** @param {Remedy} remedy */
const showRemedy = ({ text, command }) =>
  html`<p class="remedy"><${Text} value=${text} /><br /><code><${Text} ordered value=${command} /></code></p>`;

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
      <p><strong><${Text} value=${text} /></strong></p>
      <${Causes} causes=${causes} />
      ${waits.map((wait) => html`<${Chain} key=${wait.lease.id} wait=${wait} receivedAt=${receivedAt} />`)}
      ${remedies.map(showRemedy)}`}<//>
  <//>`;
}
