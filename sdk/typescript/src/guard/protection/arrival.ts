/** The position and the version that a read has taken on arrival, and the headers that its response gets from them. */
import { isResourceId } from "../../common/names.js";
import { POSITION_HEADER } from "../common/headers.js";
import { RESOURCE_HEADER } from "../common/replays.js";
import { type ResponseHeaders, forbidStoring } from "./caching.js";
import { tableCheck } from "./read-tables.js";
import { type DirectRead, type ReadStart, type ReadVersion, finishRead } from "./reads.js";

const OUTCOME_HEADER = "ringfence-outcome";
const ABSENT = [404, 410];
const UNNAMED =
  "a read is not direct, because neither its URL nor its response names a resource; set the response's " +
  "`Ringfence-Resource` to an ID such as `product/7`";

export class Arrival {
  readonly #hasReadAll: ((resource: string) => boolean) | undefined;
  #found: ReadVersion;

  constructor(
    private readonly position: string,
    private readonly isGet: boolean,
    private readonly start: ReadStart,
    request: object,
    private readonly direct?: DirectRead,
  ) {
    this.#hasReadAll = direct && tableCheck(direct.engine, start.families!, request);
    this.#found = start;
  }

  get isNamedByResponse(): boolean {
    return this.direct !== undefined && this.direct.resource === undefined;
  }

  /** Takes the version of the resource that a response names, if there is one. Await this before `addTo`. */
  finish(status: number, named: unknown): Promise<void> | undefined {
    if (!this.isNamedByResponse || status !== 200 || !isName(named)) return undefined;
    const { engine } = this.direct!;
    return finishRead(engine, named, this.start.started!).then(
      (found) => void (this.#found = found),
      (error) => engine.report(`failed to take the version of ${named} for its direct read`, error),
    );
  }

  addTo(status: number, headers: ResponseHeaders): void {
    const hasContent = status < 400 || (this.isGet && ABSENT.includes(status));
    // The response of a guarded write must not advance its caller's position.
    if (!hasContent || headers.get(OUTCOME_HEADER) != null) return;

    const shown = this.#shown(status, headers.get(RESOURCE_HEADER));
    const { version, direct_header: header } = this.#found;
    if (shown === undefined) headers.set(POSITION_HEADER, this.position);
    else if (version === null) headers.set(POSITION_HEADER, `${shown}=${this.position}`);
    else {
      headers.set(POSITION_HEADER, header!);
      addTags(headers, version);
    }
    forbidStoring(headers);
  }

  /** Returns the resource that a response has shown, or shown to be absent. */
  #shown(status: number, named: unknown): string | undefined {
    if (!this.direct) return undefined;
    const { resource, engine } = this.direct;
    if (status !== 200) {
      // A wrong parent in the URL, a permission filter or a soft delete gives 404 for a row that exists.
      const isAbsent = this.start.direct_header !== null && this.start.version === null;
      return isAbsent && ABSENT.includes(status) ? resource : undefined;
    }

    const shown = resource ?? (isName(named) ? named : undefined);
    if (shown === undefined) engine.warnOnce(UNNAMED);
    return shown !== undefined && this.#hasReadAll!(shown) ? shown : undefined;
  }
}

function isName(value: unknown): value is string {
  return typeof value === "string" && isResourceId(value);
}

/** The application's own ETag stays, unless it is weak: Express gives every body one, and it satisfies no `If-Match`. */
function addTags(headers: ResponseHeaders, version: number): void {
  const own = headers.get("etag") as string | null | undefined;
  if (own == null || String(own).startsWith("W/")) headers.set("etag", `"${version}"`);
  if (headers.get("ringfence-version") == null) headers.set("ringfence-version", String(version));
}
