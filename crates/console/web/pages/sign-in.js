// Sign-in with a token, a one-time link or OIDC.

import { Sentence } from "../components/sentence.js";
import { Notice } from "../components/states.js";
import { ApiError, request, withQuery } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";
import { withPrefix } from "../lib/prefix.js";
import { navigate, safePage, useLocation } from "../lib/router.js";
import { session, sessionEnded, signIn } from "../lib/session.js";
import { useStore } from "../lib/store.js";
import { html, useLayoutEffect, useState } from "../lib/ui.js";

const UNAVAILABLE = "The cluster is unavailable. Try again in a moment.";
const USED_LINK = "This sign-in link has expired or was already used. Run `ringfence ui` for a new one.";

const OIDC_ERRORS = new Map([
  ["provider_unavailable", "The identity provider is unavailable. Try again, or sign in with a token."],
  ["denied", "The identity provider denied the sign-in."],
  ["invalid_response", "The sign-in attempt expired or could not be verified. Try again."],
  [
    "no_name",
    "The identity provider sent no name or no verified email address. Contact the cluster's operator.",
  ],
  ["no_role", "None of your groups has a role in this tenant. Ask the cluster's operator for access."],
  ["cluster_unavailable", UNAVAILABLE],
]);

/**
 * @param {unknown} error
 * @param {string} ifUnknown The message for a credential that the cluster does not know.
 */
function explain(error, ifUnknown) {
  if (!(error instanceof ApiError) || error.isTransient) return UNAVAILABLE;
  return error.status === 401 ? ifUnknown : `Sign-in failed: ${error.message}`;
}

/** @param {SubmitEvent} event */
function readForm(event) {
  event.preventDefault();
  const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
  return (/** @type {string} */ name) => String(form.get(name)).trim();
}

/** @param {{next: string}} props */
function SingleSignOn({ next }) {
  // The CSP's form-action would block a submitted form's redirect to the provider.
  const start = (/** @type {SubmitEvent} */ event) =>
    location.assign(withQuery(withPrefix("/ui/auth/oidc"), { next, tenant: readForm(event)("tenant") }));
  return html`<form class="stack" onSubmit=${start}>
      <div class="field">
        <label for="tenant">Tenant (optional)</label>
        <input id="tenant" name="tenant" autocapitalize="none" aria-describedby="tenant-hint" />
        <p id="tenant-hint" class="hint">Needed only if you have roles in several tenants.</p>
      </div>
      <button class="button primary">Sign in with single sign-on</button>
    </form>
    <p class="divider">or</p>`;
}

export function SignInPage() {
  const url = useLocation();
  const current = useStore(session);
  const ended = useStore(sessionEnded);
  const config = usePoll("config", () => request("GET", "/auth/config"), {
    intervalMs: Infinity,
    withoutQuorum: true,
  });
  const next = safePage(url.searchParams.get("next"));
  const oidcError = url.searchParams.get("error");
  const [failure, setFailure] = useState(
    oidcError && (OIDC_ERRORS.get(oidcError) ?? "Sign-in failed. Try again."),
  );
  const [busy, setBusy] = useState(false);

  /** @type {(token: string, ifUnknown: string) => Promise<void>} */
  async function attempt(token, ifUnknown) {
    setBusy(true);
    setFailure(null);
    await signIn(token).catch((error) => setFailure(explain(error, ifUnknown)));
    setBusy(false);
  }

  const code = new URLSearchParams(url.hash.slice(1)).get("code");
  useLayoutEffect(() => {
    document.title = "Sign in · ringfence";
    if (code) {
      attempt(code, USED_LINK);
      navigate(url.pathname + url.search, { replace: true });
    } else if (current && !busy && !failure) {
      navigate(next, { replace: true });
    }
  }, [code, current, busy, failure]);

  const submit = (/** @type {SubmitEvent} */ event) =>
    attempt(readForm(event)("token"), "The token is unknown, expired or revoked. Check it and try again.");

  return html`<main class="sign-in">
    <p class="brand"><img src="/ui/assets/favicon.svg" alt="" width="32" height="32" />ringfence</p>
    <div class="card stack">
      <h1>Sign in</h1>
      ${failure && html`<${Notice} tone="danger" role="alert"><${Sentence} value=${failure} /><//>`}
      ${failure && current && html`<p>You are still signed in. <a href=${next}>Continue with that session.</a></p>`}
      ${ended && !failure && html`<${Notice} role="alert">Your session has ended. Sign in again to continue.<//>`}
      ${config.data?.oidc && html`<${SingleSignOn} key="oidc" next=${next} />`}
      <form key="token" class="stack" onSubmit=${submit}>
        <div class="field">
          <label for="token">Token</label>
          <input id="token" name="token" type="password" required autocomplete="off" aria-describedby="token-hint" />
          <p id="token-hint" class="hint">Paste your token, or run <code>ringfence ui</code> for a one-time link.</p>
        </div>
        <button class=${config.data?.oidc ? "button" : "button primary"} disabled=${busy}>Sign in</button>
      </form>
    </div>
  </main>`;
}
