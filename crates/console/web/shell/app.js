// Chooses between the sign-in page and the signed-in console.

import { EmptyState } from "../components/states.js";
import { withQuery } from "../lib/api.js";
import { useConnection } from "../lib/connection.js";
import { navigate, useLocation } from "../lib/router.js";
import { session } from "../lib/session.js";
import { useStore } from "../lib/store.js";
import { html, useLayoutEffect } from "../lib/ui.js";
import { SignInPage } from "../pages/sign-in.js";
import { Shell } from "./shell.js";

/** @param {{url: URL}} props */
function RedirectToSignIn({ url }) {
  const page = url.pathname + url.search;
  useLayoutEffect(() =>
    navigate(withQuery("/ui/sign-in", { next: page === "/ui" ? null : page }), { replace: true }),
  );
  return null;
}

export function App() {
  const url = useLocation();
  const current = useStore(session);
  const { live } = useConnection();
  if (url.pathname === "/ui/sign-in") return html`<${SignInPage} />`;
  if (current) return html`<${Shell} />`;
  if (current === null) return html`<${RedirectToSignIn} url=${url} />`;
  return html`<main>
    ${!live && html`<${EmptyState} icon="warning" title="Waiting for the cluster">This page loads when the node responds.<//>`}
  </main>`;
}
