/** Follows the requests of a tool call: notes what its reads have seen, and makes its writes require that. */
import { Stale } from "../../common/errors.js";
import { targetOf } from "../../job/events.js";
import type { Observer, Resend } from "../../job/observer.js";
import { changesIn } from "../../request/actions.js";
import { describeChanges } from "../../request/changes.js";
import { isSuccess, problemOf, resourcesToRead } from "../../request/evidence.js";
import type { Prepared } from "../../request/prepare.js";
import { REDIRECTS } from "../../request/redirects.js";
import { type PositionConflict, readsBeforeAsking } from "../checks/conflicts.js";
import { type Failure, isFinal, isOutage, kindOf } from "../common/failures.js";
import { FOREIGN, PositionHeader, READ_POSITION } from "../../request/position-header.js";
import { generalReceipts, NO_SERVICE, readReceipts, serviceOf } from "../conversation/positions.js";
import { ADVANCE, CHANGED, GONE, READ, receiptOf, SAVED, TOOL, WRITTEN } from "../common/receipts.js";
import { routes } from "./routes.js";
import * as texts from "./texts.js";
import { oldest, subjectsAt, tag, type Versions } from "../conversation/versions.js";
import type { WritePositions } from "../checks/write-positions.js";

export const RESOURCE = "Ringfence-Resource";
const WANT_RESOURCE = "Want-Ringfence-Resource";
const VERSION_REQUIRED = "Ringfence-Version-Required";
/** No resource has this version. Unlike a local rejection, it lets the target replay a write that is done. */
const NO_VERSION = "0";

/** A query can select other content, but can also hold a credential. */
function pathOf(url: string): string {
  const { pathname, search } = parseUrl(url);
  return search ? `${pathname}?${tag(search.slice(1))}` : pathname;
}

/** A program's own `fetch` may accept a relative URL. */
function parseUrl(url: string): URL {
  return new URL(url, "http://base.invalid");
}

function positionsIn(headers: Headers): PositionHeader {
  return PositionHeader.parse(headers.get(READ_POSITION) ?? "");
}

function numberIn(text: string): string | undefined {
  return /^"?(\d{1,19})"?$/.exec(text)?.[1];
}

function versionIn({ headers }: Response): string | undefined {
  const etag = headers.get("ETag") ?? "";
  if (headers.has(RESOURCE)) return numberIn(headers.get("Ringfence-Version") ?? etag);
  return /^"([!#-~]{1,256})"$/.exec(etag)?.[1];
}

/** The requests of a reading call. */
export class Reading implements Observer {
  hasMadeRequest = false;
  readonly receipts: string[] = [];
  readonly missing: string[] = [];
  /** Digests of what the call has read, or has found to be gone. */
  readonly subjects: string[] = [];
  #responses = 0;
  #versioned = 0;

  constructor(private readonly tool: string) {}

  /** Whether a later job's write is checked against everything that the call has read. */
  get isVersioned(): boolean {
    return this.#responses > 0 && this.#versioned === this.#responses;
  }

  get hasFoundNothing(): boolean {
    return this.#responses > 0 && this.missing.length === this.#responses;
  }

  onResponse(method: string, url: string, response: Response, isGateway: boolean): void {
    const { ok, status, headers } = response;
    // A redirect has no content. The response at its end counts for the whole read.
    if (!REDIRECTS.includes(status)) this.#responses++;
    const [isGet, isFound] = [method === "GET", ok || status === 304];
    const isGone = isGet && (status === 404 || status === 410) && !headers.has("Ringfence-Error");
    const positions = readReceipts(serviceOf(parseUrl(url), isGateway), positionsIn(headers));
    this.receipts.push(...positions);
    if (!isFound && !isGone) return;

    const [path, resource] = [pathOf(url), headers.get(RESOURCE) ?? ""];
    const version = isGet && isFound && (resource || isGateway) ? versionIn(response) : undefined;
    // The gateway rejects a later job's write until that job has read the resource itself.
    const isRequired = isGateway && headers.get(VERSION_REQUIRED) === "true";
    if (positions.length > 0 || isRequired || (version && resource)) this.#versioned++;
    const { origin, pathname } = parseUrl(url);
    if (isGet) this.subjects.push(tag(resource || path), ...subjectsAt(origin + pathname));

    if (isGone) {
      this.missing.push(path);
      this.receipts.push(receiptOf(GONE, path));
    } else if (version) {
      this.receipts.push(receiptOf(READ, resource, path, version));
    }
    if (isFound && (version || isRequired)) this.receipts.push(receiptOf(TOOL, tag(path), this.tool));
  }
}

/** The requests of a writing call. */
export class Writing implements Observer {
  hasMadeRequest = false;
  hasMetOutage = false;
  isGuarded = false;
  /** The resources that were at another version when the call's arguments were first chosen. */
  readonly outdated: string[];
  readonly advances: string[] = [];
  /** The ETags that the tool has read for itself from a plain upstream, by path. */
  readonly fetched = new Map<string, string | undefined>();
  readonly #writes = new Map<string, Write>();

  constructor(
    readonly tool: string,
    readonly versions: Versions,
    readonly pin: string[],
    readonly positions: WritePositions,
  ) {
    this.outdated = versions.changedSince(pin);
  }

  /** The write that explains the call's failure. A refusal does not hide one that may yet succeed. */
  get failed(): Write | undefined {
    const failed = [...this.#writes.values()].filter((write) => !write.hasSucceeded);
    const open = failed.filter((write) => !isFinal(write.failure));
    return open.findLast((write) => write.failure.kind !== "forbidden") ?? open.at(-1) ?? failed.at(-1);
  }

  get latest(): Write | undefined {
    return [...this.#writes.values()].at(-1);
  }

  get isRejectedByGuard(): boolean {
    const write = this.latest;
    const status = write && !write.isGateway && !write.hasSucceeded && write.failure.status;
    return Boolean(status && !isOutage(status));
  }

  /** Digests of what the call has written, unless its last write has failed. */
  get written(): string[] {
    const writes = [...this.#writes.values()].filter((each) => each.hasSucceeded || each === this.latest);
    return [...new Set(writes.flatMap((each) => each.subjects))];
  }

  advance(receipts: string[]): void {
    this.advances.push(...receipts);
    this.versions.apply(receipts);
    this.positions.seen.apply(receipts);
  }

  onResponse(method: string, url: string, response: Response, isGateway: boolean): void {
    this.hasMetOutage = isOutage(response.status);
    // The result can show the model what the tool has read, which may be its first sight of a database.
    const { positions, writer } = positionsIn(response.headers);
    if (!writer) this.advance(generalReceipts(NO_SERVICE, this.positions.seen.ofNewEpochs(positions)));
    if (isGateway && (method === "GET" || method === "HEAD") && !response.headers.has(RESOURCE))
      this.fetched.set(pathOf(url), versionIn(response));
  }

  onWrite(request: Prepared, isGateway: boolean, step: string): Resend {
    // A tool that fetches a new ETag after each 412 would otherwise never stop.
    const earlier = this.#writes.get(targetOf(request));
    if (earlier?.isOverruled && earlier.advice) throw new Stale("stale_version", earlier.advice);

    const write = new Write(this, request, isGateway, step);
    write.resource = earlier?.resource;
    this.#writes.delete(targetOf(request));
    this.#writes.set(targetOf(request), write);
    write.prepare();
    return (response) => write.receive(response);
  }
}

/**
 * The version that a write requires. A write starts `unnamed`, or `expected` if its route has needed a version before. A
 * 428 names the resource, which is then `required`, or `unread` if the conversation has no version of it.
 */
type Precondition =
  | { state: "unnamed"; resource?: undefined; version?: undefined }
  | { state: "unread"; resource: string; version?: undefined }
  | { state: "expected" | "required"; resource: string; version: string };

/** One write. Only its target knows its resource and whether it needs a version, and says so in a 428. */
class Write {
  hasSucceeded = false;
  isOverruled = false;
  failure: Failure = { kind: "other", subjects: [] };
  /** After a rejection of the conversation's version, the text that tells the model what to read. */
  advice?: string;
  /** Why the guard or the gateway has forbidden the write. */
  reason?: string;
  /** The resource to report to the model and in the history, which an error's body can also name. */
  resource?: string;
  conflict?: PositionConflict;
  readonly #headers: Headers;
  readonly #header: string;
  readonly #own: string;
  readonly #service: string;
  readonly #ownPositions: PositionHeader;
  readonly #path: string;
  /** Whether the write's read may be older than the conversation's own action, which it would undo. */
  readonly #isNewWriter: boolean;
  /** The resources for which that is known. */
  readonly #outdated: string[];
  #positions = new PositionHeader();
  #precondition: Precondition = { state: "unnamed" };

  constructor(
    private readonly call: Writing,
    private readonly request: Prepared,
    readonly isGateway: boolean,
    readonly step: string,
  ) {
    this.#headers = request.init.headers;
    this.#header = this.#headers.has("Ringfence-If-Version") ? "Ringfence-If-Version" : "If-Match";
    this.#own = this.#headers.get(this.#header) ?? "";
    this.#service = serviceOf(parseUrl(request.url), isGateway);
    this.#ownPositions = positionsIn(this.#headers);
    this.#path = parseUrl(request.url).pathname;
    this.#isNewWriter = request.init.method === "PUT" && call.positions.seen.isOutdated(this.#path);
    this.#outdated = request.init.method === "PUT" ? call.positions.seen.outdatedResources(this.#path) : [];
  }

  get subjects(): string[] {
    return [this.resource, targetOf(this.request)].filter(Boolean).map((each) => tag(each));
  }

  prepare(): void {
    this.#addPositions();
    if (this.#headers.has("If-None-Match")) return;

    const source = this.#sourceOfOwnEtag();
    if (source) return this.#require(source, this.call.versions.versionOf(source) ?? NO_VERSION);
    if (!this.isGateway && !this.#own) return this.#addExpectedVersion();

    // Without this header, the tool's own ETag or the gateway's pin would get the write past the 428.
    this.#headers.set(WANT_RESOURCE, "true");
    // A route with positions ignores that header, and takes an ETag without a position for a read.
    if (!this.isGateway && this.#positions.isEmpty) this.#headers.set(READ_POSITION, FOREIGN);
  }

  /** Returns the path at which the tool has fetched its ETag from a plain upstream. */
  #sourceOfOwnEtag(): string | undefined {
    const fetched = [...this.call.fetched].filter(([, etag]) => etag && this.#own === `"${etag}"`);
    const sources = fetched.map(([path]) => path);
    return sources.find((path) => path === pathOf(this.request.url)) ?? sources.at(-1);
  }

  /** Takes note of the resources that the write has changed, from its response or a stored one. */
  noteChanges(response: Pick<Response, "headers">): void {
    const { subject, changed } = changesIn(response);
    if (changed) this.call.advance([receiptOf(CHANGED, this.#path, subject, changed.join("="))]);
  }

  /** Continues from an earlier send that has taken effect in place of this write, as from a replay. */
  noteEarlierSend(written: Pick<Response, "headers">): void {
    const received = positionsIn(written.headers);
    this.call.advance(this.call.positions.receiptsOf(this.#service, this.#positions, received, true));
    this.noteChanges(written);
  }

  readsBeforeAsking(own: string): string[] | undefined {
    const { conflict, failure, call } = this;
    return (
      conflict &&
      readsBeforeAsking(conflict, failure.status!, own, this.#service, this.#positions, call.positions.seen)
    );
  }

  #addExpectedVersion(): void {
    const { versions } = this.call;
    const resource = routes.expectedResource(targetOf(this.request), versions.recentResources());
    if (!resource) return;
    this.#require(resource, versions.versionOf(resource)!, "expected");
    this.#headers.set(RESOURCE, resource);
    this.#headers.set(WANT_RESOURCE, "true");
  }

  /** Returns whether the write has any. */
  #addPositions(isWholeOrigin = false): boolean {
    const chosen = this.call.positions.choose(this.#service, this.step, this.#ownPositions, isWholeOrigin);
    const header = chosen.header.withOutdated(this.#outdated);
    this.#positions = this.#isNewWriter ? header.withWriter("") : header;
    if (!chosen.header.isEmpty) chosen.receipts.push(receiptOf(WRITTEN, this.#path));
    this.call.advance(chosen.receipts);

    if (this.#positions.isEmpty) this.#headers.delete(READ_POSITION);
    else this.#headers.set(READ_POSITION, this.#positions.toString());
    return !this.#positions.isEmpty;
  }

  #require(resource: string, read: string, state: "expected" | "required" = "required"): void {
    const version = this.call.outdated.includes(resource) ? NO_VERSION : read;
    this.#precondition = { state, resource, version };
    this.isOverruled = this.#own !== "" && this.#own.replaceAll('"', "") !== version;
    this.#headers.set(this.#header, `"${version}"`);
  }

  /** Returns whether the write has a version with which to resend it. */
  #chooseVersion(resource: string): boolean {
    this.#precondition = { state: "unread", resource };
    this.#headers.delete(WANT_RESOURCE);
    if (this.#positions.isEmpty) this.#headers.delete(READ_POSITION);
    const read = this.call.versions.versionOf(resource);
    if (read) this.#require(resource, oldest([read, numberIn(this.#own) ?? read])!);
    // The model has not seen the version that its tool has fetched.
    else this.isOverruled = this.#own !== "";
    return read !== undefined;
  }

  /** Returns whether a rejection has shown what the write must send, and the request now has that. */
  async #correct(response: Response): Promise<boolean> {
    const [{ status }, named, target] = [response, response.headers.get(RESOURCE), targetOf(this.request)];
    // A route with positions gets no `If-Match`, with which every sale would outdate an approved price.
    const needsPositions = status === 428 && (await resourcesToRead(response)).length > 0;
    const needsVersion = status === 428 && !needsPositions && named !== null;

    if (this.#precondition.state === "expected") {
      const { resource } = this.#precondition;
      const isUnversioned =
        needsPositions || (status === 400 && (await problemOf(response)).error === "invalid_precondition");
      // After a 412 too, because the route may now check positions, and need no version.
      if (needsVersion || isUnversioned || status === 412) routes.remove(target, resource);
      if (needsVersion || isUnversioned) {
        for (const name of [RESOURCE, WANT_RESOURCE, "If-Match"]) this.#headers.delete(name);
        this.#precondition = { state: "unnamed" };
      }
      if (isUnversioned) return true;
    }

    this.resource = this.#precondition.resource ?? named ?? this.resource;
    if (needsVersion && this.#precondition.state === "unnamed") {
      if (!this.isGateway) routes.add(target, named);
      return this.#chooseVersion(named);
    }

    // On an upstream's own listener, every path is the same service. A foreign position only conflicts.
    return needsPositions && this.isGateway && this.#positions.isEmpty && this.#addPositions(true);
  }

  async receive(response: Response): Promise<boolean> {
    const [{ status }, named] = [response, response.headers.get(RESOURCE)];
    this.call.hasMetOutage = isOutage(status);
    if (await this.#correct(response)) return true;

    const isReplay = response.headers.get("Idempotency-Replayed") === "true";
    const received = positionsIn(response.headers);
    this.call.advance(this.call.positions.receiptsOf(this.#service, this.#positions, received, isReplay));

    const { resource, version } = this.#precondition;
    this.advice = this.conflict = undefined;
    this.hasSucceeded = isSuccess(response);
    if (this.hasSucceeded) {
      this.noteChanges(response);
      if (this.#isNewWriter || this.#outdated.length > 0) this.call.advance([receiptOf(SAVED, this.#path)]);
      const after = versionIn(response);
      if (version && after && (named ?? resource) === resource)
        this.call.advance([receiptOf(ADVANCE, resource, version, after)]);
      return false;
    }

    const [kind, { versions }] = [await kindOf(response, this.isGateway), this.call];
    const resources = await resourcesToRead(response);
    if (resources.length > 0) {
      this.resource = resources[0];
      const isUnread = this.#headers.get(READ_POSITION) === FOREIGN;
      this.advice = texts.conflict(isUnread ? 428 : status, resources);
      this.conflict = { resources, unreadService: this.#positions.isEmpty ? this.#service : undefined };
      this.isOverruled ||= isUnread || !this.#ownPositions.isEmpty;
    } else if (kind === "unread") {
      const path = pathOf(this.request.url);
      this.resource = ((await problemOf(response)).resource as string | undefined) ?? this.resource ?? path;
      this.advice = texts.unread(this.resource, versions.toolsOf(path));
    } else if (kind === "stale" && resource && (version || status === 428)) {
      const paths = versions.of(resource).map(({ path }) => path);
      this.advice = texts.stale(resource, paths, versions.toolsOf(resource));
    } else if (response.headers.get("Ringfence-Error") === "stale_version" && this.isGateway) {
      // The gateway also compares an object that has no version.
      const changed = (await problemOf(response)).resource as string | undefined;
      this.advice = texts.conflict(status, [changed ?? pathOf(this.request.url)]);
    }
    if (this.advice) this.advice += await describeChanges(response);
    this.reason = kind === "forbidden" ? (await problemOf(response)).detail : undefined;
    this.failure = { kind, status, subjects: this.subjects };
    return false;
  }
}
