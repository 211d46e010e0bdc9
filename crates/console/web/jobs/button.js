// The way from a run to the job for which it was created.

import { usePoll } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { findJobId } from "./find.js";

/** @param {{run: import("../explore/types.js").Run}} props */
export function JobButton({ run }) {
  const { data: id } = usePoll(run.id, () => findJobId(run), { intervalMs: Infinity });
  return id && html`<a class="button" href=${urls.job(id)}>Show job</a>`;
}
