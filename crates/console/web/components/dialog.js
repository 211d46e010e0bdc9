// Confirmation of writes.

import { ApiError } from "../lib/api.js";
import { useConnection } from "../lib/connection.js";
import { refreshAll } from "../lib/poll.js";
import { html, useId, useLayoutEffect, useRef, useState } from "../lib/ui.js";
import { Sentence } from "./sentence.js";
import { Notice } from "./states.js";

/** @typedef {import("../lib/ui.js").Children} Children */

const MAX_REASON_BYTES = 256;

/**
 * A button that starts a write. It is disabled without a connection or a quorum.
 * @param {{tone?: "primary" | "danger", small?: boolean, disabled?: boolean, children: Children}} props
 */
export function ActionButton({ tone, small = false, disabled = false, children, ...attributes }) {
  const { live } = useConnection();
  const classes = ["button", tone, small && "small"].filter(Boolean).join(" ");
  return html`<button type="button" class=${classes} disabled=${disabled || !live} ...${attributes}>${children}</button>`;
}

/** @param {{error: Error}} props */
function WriteError({ error }) {
  const isUnknown = error instanceof ApiError && error.outcomeUnknown;
  return html`<${Notice} tone=${isUnknown ? "warning" : "danger"} role="alert">
    ${
      isUnknown
        ? "The request may or may not have been applied. Sending it again is safe: it takes effect at most once."
        : html`The request was rejected: <${Sentence} value=${error.message} />`
    }
  <//>`;
}

/**
 * A modal dialog that is open while it is rendered. It closes when `onConfirm` succeeds, and shows its error
 * otherwise. `reason` is the label of a required reason; `false` asks for none. `blocked` explains why the
 * action is no longer possible.
 * @param {{title: string, confirmLabel: string, tone?: "primary" | "danger", reason?: string | false,
 *   reasonHint?: string, blocked?: Children, onConfirm: (reason: string, form: FormData) => Promise<unknown>,
 *   onClose: () => void, children?: Children}} props
 */
export function ConfirmDialog(props) {
  const { title, confirmLabel, tone = "danger", reason = "Reason", blocked, onConfirm, onClose } = props;
  const { reasonHint = "Recorded in the audit journal." } = props;
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const id = useId();
  const { live } = useConnection();
  const [text, setText] = useState("");
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState(/** @type {Error | null} */ (null));
  useLayoutEffect(() => dialog.current?.showModal(), []);

  const excess = new TextEncoder().encode(text.trim()).length - MAX_REASON_BYTES;
  const disabled = !live || Boolean(blocked) || excess > 0;

  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (disabled || busy) return;
    setBusy(true);
    setError(null);
    try {
      await onConfirm(text.trim(), new FormData(/** @type {HTMLFormElement} */ (event.target)));
      dialog.current?.close();
    } catch (cause) {
      setError(/** @type {Error} */ (cause));
    }
    setBusy(false);
    refreshAll();
  }

  // The heading takes the focus, so that a repeated Enter cannot confirm and long content starts at its top.
  return html`<dialog class="dialog" ref=${dialog} aria-labelledby="${id}-title" onClose=${onClose}
    onCancel=${(/** @type {Event} */ event) => busy && event.preventDefault()}>
    <form class="stack" onSubmit=${submit}>
      <h2 id="${id}-title" tabindex="-1" autofocus=${!reason}>${title}</h2>
      ${props.children}
      ${
        reason &&
        html`<div class="field">
        <label for="${id}-reason">${reason}</label>
        <input id="${id}-reason" required autofocus pattern=".*\\S.*" autocomplete="off" value=${text}
          aria-describedby="${id}-hint" aria-invalid=${excess > 0}
          onInput=${(/** @type {{currentTarget: HTMLInputElement}} */ event) => setText(event.currentTarget.value)} />
        <p id="${id}-hint" class=${excess > 0 ? "hint invalid" : "hint"}>
          ${excess > 0 ? `The limit is ${MAX_REASON_BYTES} bytes; remove ${excess}.` : reasonHint}
        </p>
      </div>`
      }
      <div class="stack dialog-footer">
        ${error && html`<${WriteError} error=${error} />`}
        ${blocked && !busy && html`<${Notice} tone="warning" role="alert">${blocked}<//>`}
        ${!live && html`<${Notice} tone="danger" role="alert">The cluster is unavailable. You can continue when it is back.<//>`}
        <div class="actions end">
          <button type="button" class="button" disabled=${busy} onClick=${() => dialog.current?.close()}>Cancel</button>
          <button class="button solid ${tone}" disabled=${disabled} aria-disabled=${busy}>${confirmLabel}</button>
        </div>
      </div>
    </form>
  </dialog>`;
}
