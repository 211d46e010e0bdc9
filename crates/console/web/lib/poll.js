// Hooks that keep a page's data current.

import { ApiError, get, withQuery } from "./api.js";
import { HIDDEN_INTERVAL_MS, beat, connection, useConnection } from "./connection.js";
import { Store } from "./store.js";
import { useEffect, useRef, useState } from "./ui.js";

/**
 * @template T
 * @typedef {object} Query
 * @property {T | undefined} data
 * @property {ApiError | undefined} error The error of the last attempt.
 * @property {boolean} stale Whether `data` may be out of date.
 * @property {number} receivedAt The `performance.now()` at which `data` arrived.
 * @property {() => void} refresh
 */

/**
 * @typedef {object} PollOptions
 * @property {(summary: import("./connection.js").Summary) => unknown} [signal] Reloads when this value changes.
 * @property {number} [intervalMs] Default: 5,000. `Infinity` reloads only on a signal or after a failure.
 * @property {boolean} [withoutQuorum] Whether the data stays current without a quorum.
 */

const RETRY_MS = 2000;
const refreshes = new Store(0);

/** Reloads the summary and every query on the page. Call it after a write. */
export function refreshAll() {
  beat();
  refreshes.set(refreshes.value + 1);
}

/**
 * Calls `load` now and then periodically, one call at a time.
 * @template T
 * @param {string | null} key Identifies the data: a new key discards the old data, and `null` loads nothing.
 * @param {() => Promise<T>} load
 * @param {PollOptions} [options]
 * @returns {Query<T>}
 */
export function usePoll(key, load, { signal, intervalMs = 5000, withoutQuorum = false } = {}) {
  const { status, summary, outages } = useConnection();
  const usable = status === "live" || (withoutQuorum && status !== "offline");
  /** @type {{key: string | null, data?: T, error?: ApiError, receivedAt: number, outages: number}} */
  const empty = { key, receivedAt: 0, outages };
  const [result, setResult] = useState(empty);
  const latest = useRef({ load, usable, intervalMs });
  latest.current = { load, usable, intervalMs };
  const trigger = useRef(() => {});

  useEffect(() => {
    if (key === null) return;
    let [stopped, busy, again, timer] = [false, false, false, 0];
    async function run() {
      again = busy;
      if (stopped || busy || !latest.current.usable) return;
      busy = true;
      clearTimeout(timer);
      let delayMs = latest.current.intervalMs;
      const { outages } = connection.value;
      try {
        const data = await latest.current.load();
        if (!stopped) setResult({ key, data, receivedAt: performance.now(), outages });
      } catch (cause) {
        const error = cause instanceof ApiError ? cause : new ApiError(0, { detail: String(cause) });
        if (error.isTransient) delayMs = RETRY_MS;
        if (!stopped)
          setResult((old) => ({ ...(old.key === key && error.isTransient ? old : empty), error }));
      }
      busy = false;
      if (again) run();
      else if (delayMs < Infinity)
        timer = setTimeout(run, document.hidden ? 3 * HIDDEN_INTERVAL_MS : delayMs);
    }
    const onVisible = () => document.hidden || run();
    document.addEventListener("visibilitychange", onVisible);
    const unsubscribe = refreshes.subscribe(run);
    trigger.current = run;
    run();
    return () => {
      stopped = true;
      clearTimeout(timer);
      unsubscribe();
      document.removeEventListener("visibilitychange", onVisible);
    };
  }, [key]);

  const cue = JSON.stringify([usable, outages, summary && signal?.(summary)]);
  const lastCue = useRef(cue);
  useEffect(() => {
    if (lastCue.current !== cue) trigger.current();
    lastCue.current = cue;
  }, [cue]);

  const shown = result.key === key ? result : empty;
  const stale = !usable || shown.error !== undefined || (!withoutQuorum && shown.outages !== outages);
  const { data, error, receivedAt } = shown;
  return { data, error, stale, receivedAt, refresh: () => trigger.current() };
}

/**
 * Polls one API path.
 * @param {string | null} path
 * @param {import("./api.js").Params} [params]
 * @param {PollOptions} [options]
 * @returns {Query<any>}
 */
export const useApi = (path, params, options) =>
  usePoll(path && withQuery(path, params), () => get(path ?? "", params), options);
