// The notice that explains the state of an operation.

import { Sentence } from "../components/sentence.js";
import { Notice } from "../components/states.js";
import { Time } from "../components/time.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { canResolve } from "./resolve.js";

/** @import { Write } from "../gateway/writes.js" */

/** @type {Record<string, string>} */
const REJECTIONS = {
  not_sent: "This write was rejected and had no effect",
  stale_read: "This write was not sent, because it was based on a stale read",
};

/** @param {{operation: any}} props */
export function Settled({ operation: { settles_at: settlesAt } }) {
  return settlesAt
    ? html`It settled at <${Time} value=${settlesAt} />, so other writes proceed.`
    : "It creates a new object, so other writes proceed.";
}

const NextStep = () =>
  canResolve()
    ? "Check the target, then resolve it."
    : html`To resolve it, ask for the <strong>approver</strong> role.`;

/** @param {{operation: any}} props */
const Unknown = ({ operation }) => html`<${Notice} tone="warning">
  This write may have taken effect${operation.is_settled && operation.settles_at ? "" : ", or may still"}.${" "}
  ${operation.is_settled && html`<${Settled} operation=${operation} />${" "}`}
  <${NextStep} />
<//>`;

/** @param {{write: Write}} props */
const Resent = ({ write }) => html`<${Notice} tone="warning">
  A resend succeeded, but an earlier copy of this write may still take effect.${" "}
  ${
    write.settles_at
      ? html`Different writes wait until it settles at <${Time} value=${write.settles_at} />.`
      : html`It blocks different writes until it is resolved. <${NextStep} />`
  }
<//>`;

/** @type {(title: string, operation: any, advice?: string) => import("../lib/ui.js").Children} */
const rejection = (title, { detail }, advice) => html`<${Notice} tone="danger">
  <p><strong>${title}.</strong> ${advice}</p>
  ${detail && html`<p><${Sentence} value=${detail} /></p>`}
<//>`;

/**
 * `write` is the operation's entry in the `writes` of its resource, if it has one.
 * @param {{operation: any, write?: Write}} props
 */
export function StatusNotice({ operation, write }) {
  const { state, approval, cancel_reason: reason } = operation;
  if (state === "unknown") return html`<${Unknown} operation=${operation} />`;
  if (state === "succeeded" && write) return html`<${Resent} write=${write} />`;
  if (state === "awaiting_approval" && approval) {
    return html`<${Notice}>Nothing has been sent. <a href=${urls.approval(approval)}>Review the approval.</a><//>`;
  }
  if (state === "canceled" && Object.hasOwn(REJECTIONS, reason))
    return rejection(REJECTIONS[reason], operation);
  if (state !== "queued" || !write) return null;
  return write.role === "waiting"
    ? html`<${Notice}>This write waits for a lease or for an earlier write.<//>`
    : rejection(REJECTIONS.not_sent, operation, "It stays queued, so that its client can retry it.");
}
