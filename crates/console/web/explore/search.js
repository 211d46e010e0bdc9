// Looks a text up as everything that it could be: an ID, a key, the name of a job or a run, or a resource.

import { PAGE_SIZE } from "../approvals/pending.js";
import { ApiError, get } from "../lib/api.js";
import { formatCount } from "../lib/format.js";
import { hasRole } from "../lib/session.js";
import { subtreeRoot } from "./queries.js";

/** @import { AuditRecord, Lease, Operation, Run, ScopeEntry } from "./types.js" */
/** @import { Job } from "../jobs/types.js" */

/**
 * Each list can have more than `MAX_RESULTS` items, which shows that there are more.
 * @typedef {object} Results
 * @property {Job[]} jobs
 * @property {Run[]} runs Without the attempts of `jobs`.
 * @property {Lease[]} leases
 * @property {any[]} approvals
 * @property {Operation[]} operations Unknown outcomes first, then newest first.
 * @property {ScopeEntry[]} scopes
 * @property {{field: string, value: string}[]} journal The searches of the audit journal that have records.
 * @property {string[]} failures A sentence for each lookup that failed.
 * @property {string[]} omissions A sentence for each list that was too long to examine in full.
 */

export const MAX_RESULTS = 5;
const limit = MAX_RESULTS + 1;
/** A job has a run for each attempt and each of its IDs, all under its name. */
const MAX_NAMED_RUNS = 100;
const MAX_JOBS = 1000;
const MAX_JOB_NAMES = 10;
const MAX_UNKNOWN = 200;
/** The API lists operations only oldest first, so finding the newest takes reading them all. */
const MAX_OPERATIONS = 1000;
const MAX_KEY_BYTES = 256;
const ID = /^(run|lse|op|apr)_([0-7][0-9A-HJKMNP-TV-Z]{25})$/i;
const SEGMENT = /^(?!\.\.?$)[\w.~:@+-]{1,128}$/;

/** @param {string} text */
export function isResource(text) {
  const segments = text.split("/");
  return text.length <= 512 && segments.length <= 16 && segments.every((segment) => SEGMENT.test(segment));
}

/**
 * Turns the scope `orders/**` into the prefix `orders/`.
 * @param {string} text
 */
export const prefixOf = (text) => (subtreeRoot(text) ? `${subtreeRoot(text)}/` : text);

/**
 * @template {{id: string}} T
 * @param {T[][]} lists
 */
const merge = (...lists) => [...new Map(lists.flat().map((item) => [item.id, item])).values()];

/** @param {Operation} operation */
const isUnknown = (operation) => Number(operation.state === "unknown");

/**
 * IDs sort by the time of their creation.
 * @type {(a: Operation, b: Operation) => number}
 */
const byUrgency = (a, b) => isUnknown(b) - isUnknown(a) || (a.id < b.id ? 1 : -1);

/** Makes requests, and notes those that fail, so that one failure does not hide the other results. */
class Lookups {
  /** @type {Set<string>} */
  failures = new Set();
  /** @type {string[]} */
  omissions = [];

  /**
   * Returns the items of a list, or a single object as a list. Sends nothing if `path` is false.
   * @param {string} what
   * @param {string | false} path
   * @param {import("../lib/api.js").Params} [params]
   * @param {string} [whole] Names the items of a list that the search needs in full.
   * @returns {Promise<any[]>}
   */
  async read(what, path, params, whole) {
    if (!path) return [];
    try {
      const body = await get(path, params);
      if (whole && body.next_cursor) {
        const [read, unread] = params?.order === "desc" ? ["newest", "older"] : ["oldest", "newer"];
        const count = formatCount(body.items.length);
        this.omissions.push(
          `Only the ${read} ${count} ${whole} were searched, so ${unread} ones may be missing.`,
        );
      }
      return body.items ?? [body];
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.status !== 404) this.failures.add(`${what} could not be searched: ${error.message}`);
      return [];
    }
  }
}

/**
 * Returns the audit searches that have records, and the operations that used `key`.
 * @param {Lookups} lookups
 * @param {Record<string, string | false>} candidates The value to try for each field.
 */
async function searchJournal(lookups, candidates) {
  const found = await Promise.all(
    Object.entries(hasRole("auditor") ? candidates : {}).map(async ([field, value]) => {
      const params = { [field]: value, order: "desc", limit: field === "key" ? 100 : 1 };
      /** @type {AuditRecord[]} */
      const records = await lookups.read("The audit journal", value && "/v1/audit", params);
      return { field, value: String(value), records };
    }),
  );
  const keyed = found.find(({ field }) => field === "key")?.records ?? [];
  const ids = [...new Set(keyed.flatMap((record) => record.operation ?? []))];
  if (ids.length > limit)
    lookups.omissions.push(`Only the newest ${limit} operations with this key are listed.`);

  const operations = await Promise.all(
    ids.slice(0, limit).map((id) => lookups.read("Operations", `/v1/operations/${id}`)),
  );
  return { searches: found.filter(({ records }) => records.length > 0), operations: operations.flat() };
}

/**
 * Finds jobs and other runs by a part of their name. The API matches a part only among runs.
 * @param {Lookups} lookups
 * @param {string | false} name
 * @returns {Promise<{jobs: Job[], runs: Run[]}>}
 */
async function searchNames(lookups, name) {
  if (!name) return { jobs: [], runs: [] };

  /** @type {Run[]} */
  const runs = await lookups.read(
    "Runs",
    "/v1/runs",
    { name, order: "desc", limit: MAX_NAMED_RUNS },
    "runs with this name",
  );
  // Every job has a run under its name, so most searches can do without the list of jobs.
  /** @type {Job[]} */
  const newest = await lookups.read(
    "Jobs",
    runs.length > 0 && "/v1/assignments",
    { order: "desc", limit: MAX_JOBS },
    "jobs",
  );
  const listed = newest.filter(({ job }) => job.toLowerCase().includes(name.toLowerCase()));

  // An older job is found only by its exact name.
  const mayBeOlder = runs.length === 0 || newest.length === MAX_JOBS;
  const names = [...new Set([name, ...runs.map((run) => run.name)])].filter(
    (each) => mayBeOlder && !listed.some(({ job }) => job === each),
  );
  const older = await Promise.all(
    names.slice(0, MAX_JOB_NAMES).map((job) => lookups.read("Jobs", "/v1/assignments", { job })),
  );
  const jobs = merge(listed, ...older);

  const isOfJob = (/** @type {Run} */ run) =>
    jobs.some((job) => job.job === run.name && job.created_by === run.created_by);
  return { jobs, runs: runs.filter((run) => !isOfJob(run)) };
}

/**
 * @param {string} text
 * @returns {Promise<Results>}
 */
export async function search(text) {
  const lookups = new Lookups();
  const [, type = "", ulid = ""] = text.match(ID) ?? [];
  const idOf = (/** @type {string} */ wanted) =>
    type.toLowerCase() === wanted && `${wanted}_${ulid.toUpperCase()}`;
  const [run, lease, operation, approval] = ["run", "lse", "op", "apr"].map(idOf);
  const key = new TextEncoder().encode(text).length <= MAX_KEY_BYTES && !/\p{Cc}/u.test(text) && text;
  const resource = isResource(text) && text;
  const prefix = prefixOf(text);

  const [
    journal,
    named,
    runs,
    leases,
    scopes,
    identified,
    pending,
    unknown,
    byId,
    byBusinessKey,
    byResource,
  ] = await Promise.all([
    searchJournal(lookups, { key, operation, run, resource }),
    searchNames(lookups, !run && key),
    lookups.read("Runs", run && "/v1/runs", { ids: run || undefined }),
    lookups.read("Leases", lease && `/v1/leases/${lease}`),
    lookups.read("Resources", "/v1/scopes", { prefix, limit }),
    lookups.read("Approvals", approval && `/v1/approvals/${approval}`),
    lookups.read("Approvals", "/v1/approvals", { state: "pending", limit: PAGE_SIZE }, "pending requests"),
    lookups.read(
      "Operations",
      "/v1/operations",
      { state: "unknown", limit: MAX_UNKNOWN },
      "unknown outcomes",
    ),
    lookups.read("Operations", operation && `/v1/operations/${operation}`),
    lookups.read(
      "Operations",
      key && "/v1/operations",
      { business_key: key, limit: MAX_OPERATIONS },
      "operations with this business key",
    ),
    lookups.read(
      "Operations",
      resource && "/v1/operations",
      { resource, limit: MAX_OPERATIONS },
      "operations on this resource",
    ),
  ]);
  // The API finds a key only for the principal that used it. Open requests are few enough to compare here.
  /** @type {(resource: string | null, ...exact: unknown[]) => boolean} */
  const concerns = (resource, ...exact) => Boolean(resource?.startsWith(prefix)) || exact.includes(text);
  const hasVerdict = byBusinessKey.length > 0 && hasRole("auditor");
  return {
    jobs: named.jobs,
    runs: [...runs, ...named.runs],
    leases,
    scopes,
    approvals: merge(
      identified,
      pending.filter((each) =>
        concerns(each.resource, each.idempotency_token, each.requested_by_run, each.operation_id),
      ),
    ),
    operations: merge(
      byId,
      journal.operations,
      byBusinessKey,
      unknown.filter((each) => concerns(each.resource, each.key, each.run)),
      byResource,
    ).sort(byUrgency),
    journal: [...journal.searches, ...(hasVerdict ? [{ field: "business_key", value: text }] : [])],
    failures: [...lookups.failures],
    omissions: lookups.omissions,
  };
}
