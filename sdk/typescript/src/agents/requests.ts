/** Follows the requests of a tool call: notes the versions of its reads, and gives its writes theirs. */
import { Stale, warnOnce } from "../errors.js";
import { isSuccess } from "../request/evidence.js";
import type { Prepared } from "../request/prepare.js";
import { targetOf } from "../strict/events.js";
import type { Observer, Resend } from "../strict/observer.js";
import { type Failure, isFinal, kindOf } from "./failures.js";
import { ADVANCE, GONE, READ, receiptOf } from "./receipts.js";
import * as texts from "./texts.js";
import { oldest, tag, type Versions } from "./versions.js";

const RESOURCE = "Ringfence-Resource";
const WANT_RESOURCE = "Want-Ringfence-Resource";
/** No resource has this version. Unlike a local rejection, it lets the target replay a write that is done. */
const NO_VERSION = "0";

/** A query can select other content, but can also hold a credential. */
function pathOf(url: string): string {
  // A program's own `fetch` may accept a relative URL.
  const { pathname, search } = new URL(url, "http://base.invalid");
  return search ? `${pathname}?${tag(search.slice(1))}` : pathname;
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
  #responses = 0;
  #versioned = 0;

  /** Whether a guard has named the version of everything that the call has read. */
  get isVersioned(): boolean {
    return this.#responses > 0 && this.#versioned === this.#responses;
  }

  get hasFoundNothing(): boolean {
    return this.#responses > 0 && this.missing.length === this.#responses;
  }

  onResponse(method: string, url: string, response: Response, isGateway: boolean): void {
    this.#responses++;
    if (method !== "GET") return;

    const { ok, status, headers } = response;
    const [path, resource, version] = [pathOf(url), headers.get(RESOURCE) ?? "", versionIn(response)];
    if ((status === 404 || status === 410) && !headers.has("Ringfence-Error")) {
      this.missing.push(path);
      this.receipts.push(receiptOf(GONE, path));
    } else if ((ok || status === 304) && version && (resource || isGateway)) {
      if (resource) this.#versioned++;
      this.receipts.push(receiptOf(READ, resource, path, version));
    }
  }
}

/** The requests of a writing call. */
export class Writing implements Observer {
  hasMadeRequest = false;
  /** The resources that were at another version when the call's arguments were first chosen. */
  readonly outdated: string[];
  readonly advances: string[] = [];
  /** The ETags that the tool has read for itself from a plain upstream, by path. */
  readonly fetched = new Map<string, string | undefined>();
  readonly #writes = new Map<string, Write>();

  constructor(
    readonly tool: string,
    readonly versions: Versions,
    pin: string[],
  ) {
    this.outdated = versions.changedSince(pin);
  }

  /** The write that explains the call's failure. A refusal does not hide one that may yet succeed. */
  get failed(): Write | undefined {
    const failed = [...this.#writes.values()].filter((write) => !write.hasSucceeded);
    return failed.findLast((write) => !isFinal(write.failure)) ?? failed.at(-1);
  }

  advance(receipts: string[]): void {
    this.advances.push(...receipts);
    this.versions.apply(receipts);
  }

  onResponse(method: string, url: string, response: Response, isGateway: boolean): void {
    if (isGateway && (method === "GET" || method === "HEAD") && !response.headers.has(RESOURCE))
      this.fetched.set(pathOf(url), versionIn(response));
  }

  onWrite(request: Prepared, isGateway: boolean): Resend {
    // A tool that fetches a new ETag after each 412 would otherwise never stop.
    const earlier = this.#writes.get(targetOf(request));
    if (earlier?.isOverruled && earlier.advice) throw new Stale("stale_version", earlier.advice);

    const write = new Write(this, request, isGateway);
    this.#writes.set(targetOf(request), write);
    write.prepare();
    return (response) => write.receive(response);
  }
}

/** One write. Only its target knows its resource and whether it needs a version, and says so in a 428. */
class Write {
  hasSucceeded = false;
  isOverruled = false;
  failure: Failure = { kind: "other", subjects: [] };
  /** After a rejection of the conversation's version, the text that tells the model what to read. */
  advice?: string;
  readonly #headers: Headers;
  readonly #header: string;
  readonly #own: string;
  #resource?: string;
  #version?: string;

  constructor(
    private readonly call: Writing,
    private readonly request: Prepared,
    readonly isGateway: boolean,
  ) {
    this.#headers = request.init.headers;
    this.#header = this.#headers.has("Ringfence-If-Version") ? "Ringfence-If-Version" : "If-Match";
    this.#own = this.#headers.get(this.#header) ?? "";
  }

  prepare(): void {
    if (this.#headers.has("If-None-Match")) return;

    const path = pathOf(this.request.url);
    const [fetched, read] = [this.call.fetched.get(path), this.call.versions.versionOf(path)];
    if (fetched && read && this.#own === `"${fetched}"`) this.#require(path, read);
    // Without this header, the tool's own ETag or the gateway's pin would get the write past the 428.
    else if (this.isGateway || this.#own) this.#headers.set(WANT_RESOURCE, "true");
  }

  #require(resource: string, version: string): void {
    this.#resource = resource;
    this.#version = this.call.outdated.includes(resource) ? NO_VERSION : version;
    this.isOverruled = this.#own !== "" && this.#own.replaceAll('"', "") !== this.#version;
    this.#headers.set(this.#header, `"${this.#version}"`);
  }

  /** Returns whether the write has a version with which to resend it. */
  #chooseVersion(resource: string): boolean {
    this.#resource = resource;
    this.#headers.delete(WANT_RESOURCE);
    const read = this.call.versions.versionOf(resource);
    if (read) this.#require(resource, oldest([read, numberIn(this.#own) ?? read])!);
    else if (this.#own)
      warnOnce(
        `the tool "${this.call.tool}" sends its own ETag, which can hide an edit that the model has not seen ` +
          "and is no longer needed",
        "remove it, and let a tool in `reads` read the resource with guardFetch or gatewayFetch",
      );
    return Boolean(read ?? this.#own);
  }

  async receive(response: Response): Promise<boolean> {
    const [{ status }, named] = [response, response.headers.get(RESOURCE)];
    if (status === 428 && named && !this.#resource && this.#chooseVersion(named)) return true;

    const resource = this.#resource;
    this.advice = undefined;
    this.hasSucceeded = isSuccess(response);
    if (this.hasSucceeded) {
      const after = versionIn(response);
      if (resource && this.#version && after && (named ?? resource) === resource)
        this.call.advance([receiptOf(ADVANCE, resource, this.#version, after)]);
      return false;
    }

    const subjects = [resource ?? named, targetOf(this.request)].filter(Boolean).map((each) => tag(each));
    this.failure = { kind: await kindOf(response, this.isGateway), status, subjects };
    if (this.failure.kind === "stale" && resource && (this.#version || status === 428)) {
      const paths = this.call.versions.of(resource).map(({ path }) => path);
      this.advice = texts.stale(resource, paths);
    }
    return false;
  }
}
