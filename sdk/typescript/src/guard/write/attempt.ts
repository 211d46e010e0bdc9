/** Validation of a request before it reaches the database. */
import { CommandError, canonicalJson } from "../../common/fingerprint.js";
import { isResourceId } from "../../common/names.js";
import type { ApprovalClaims, GrantClaims, Verifier } from "../cluster/verifier.js";
import {
  POSITION_HEADER,
  type RequestHeaders,
  header,
  keyWarning,
  parseKey,
  parsePreview,
} from "../common/headers.js";
import { type Expected, hasPrecondition, MissingVersion, parseExpected } from "../common/preconditions.js";
import { Rejection } from "../common/rejection.js";
import type { GuardResponse } from "../common/response.js";
import type { Further } from "../route/further.js";
import type { PositionOptions } from "../route/position-options.js";
import { type Identity, type UndeclaredHeaders, identify } from "./identity.js";

const MAX_BUSINESS_KEY_BYTES = 255;

/** The route options that concern the guard's request headers. */
export interface HeaderRules {
  /** Whether callers must state the version that they expect. Default: true. */
  versioned?: boolean;
  /** Accepts previews, which run the handler and roll it back. Default: false. */
  previews?: boolean;
  /** Rejects weak idempotency keys instead of warning about them. Default: false. */
  strictKeys?: boolean;
}

/** The verified headers of a write. */
export interface Credentials {
  grant: GrantClaims;
  approval?: ApprovalClaims;
  key: string;
  keyWarning?: string;
  preview: boolean;
  versioned: boolean;
  expected?: Expected;
  /** The caller's read positions. It is absent if neither the caller nor the service uses them. */
  positions?: string;
  /** The fingerprint of a command that the caller knows to be denied. */
  denied?: string;
  requestId?: string;
}

type Form = Pick<Attempt, "command" | "fingerprint">;

/** The change that a request asks for. */
export interface Change {
  resource: string;
  action: string;
  identity: Identity;
  undeclared?: UndeclaredHeaders;
  /** Whether another route has the same resource and action, so that an approved command must name its own. */
  isShared?: boolean;
  checkPositions?: true | "direct";
  further?: Further;
  disregardsIndependent?: boolean;
  /** The reason why the last two are not known, or why the key is not accepted. It must not keep a finished write from being replayed. */
  failure?: Rejection;
  /** Whether any request of the route can have a short form. */
  hasShortForms?: boolean;
  businessKey?: string | string[];
  alone?: boolean;
  /** Whether the handler runs before an approval, so that the request for it has a summary. */
  summary?: boolean;
  /** Whether the response may be stored despite `Cache-Control: no-store`. */
  storeResponse?: boolean;
  /** Returns whether a response has a credential that the usual check misses. */
  hasCredential?: (response: GuardResponse) => boolean;
  /** Returns whether a response with a status below 400 reports a failure. */
  hasFailed?: (response: GuardResponse) => boolean;
  /** The application's name for the caller. */
  account?: string;
  /** The framework's request. */
  request?: unknown;
  /** Set if the database compares the version. */
  protection?: true;
  /** Whether the handler's commits are savepoints. */
  atomic?: boolean;
  /** The name of the route, if its owner has not chosen `atomic`. */
  undecidedRoute?: string;
  /** Ends the tag of the request's statements. */
  endTag?: () => void;
  idleTimeoutMs?: number;
  method?: string;
  route?: string;
  routeId?: string;
  routeName?: string;
  /** On the clock of `performance.now()`. */
  arrivedAt?: number;
  /** Set if the effect is outside the database. */
  effect?: { deadlineMs: number; lookup: boolean };
}

export interface Attempt extends Credentials, Change {
  businessKey?: string;
  /** The command as an approver sees it. */
  command: unknown;
  fingerprint: string;
  /** The other fingerprints that the key's record can have. They are computed after a conflict. */
  otherFingerprints?: string[];
  /** The database's key for the credentials in a command. It is read only if there are any. */
  commandKey?: Buffer;
  lacksKey?: boolean;
  mayNeedApproval?: boolean;
  /** The undeclared headers that the command has. */
  addedHeaders?: string[];
  /** Set once the handler has read a header that the approved command lacks. The write must not commit. */
  unapprovedRead?: Error;
  /** The alternatives for `command` and `fingerprint`, if there is a short form. */
  forms?: { full: Form; short: Form };
}

export async function authenticate(
  guard: { verifier: Verifier; engine: { usesPositions: boolean } },
  headers: RequestHeaders,
  rules: HeaderRules & Pick<PositionOptions<never>, "positions">,
  resourceOf: () => string | undefined,
): Promise<Credentials> {
  const token = header(headers, "Ringfence-Grant");
  const statement = header(headers, "Ringfence-Approval");
  const grant = token === undefined ? undefined : await guard.verifier.grant(token);
  const approval = statement === undefined ? undefined : await guard.verifier.approval(statement);
  const key = parseKey(headers);
  const preview = parsePreview(headers);
  const expected = parseExpected(headers);
  const versioned = rules.versioned ?? true;
  const warning = key && keyWarning(key);

  if (preview && !rules.previews) {
    throw new Rejection(
      "invalid_precondition",
      "this route does not support `Ringfence-Preview`; the request was not executed",
    );
  }
  if (!grant) {
    throw new Rejection(
      "precondition_required",
      "the grant is missing; acquire a lease and send its grant in `Ringfence-Grant`, or call this service through the gateway",
    );
  }
  if (!key && !preview) {
    throw new Rejection(
      "idempotency_key_missing",
      "`Idempotency-Key` is missing; generate one key per operation and reuse it on retries",
    );
  }
  // With this header, an agent's job asks for the resource's name, so that it can choose the version itself.
  // If it has named the right resource, it has already chosen.
  const named = header(headers, "Ringfence-Resource");
  const hasChosen = named !== undefined && named === resourceOf();
  const wantsResource =
    !hasChosen && header(headers, "Want-Ringfence-Resource") === "true" && expected?.etag !== undefined;
  if (versioned && (!expected || wantsResource) && !preview) throw new MissingVersion();
  if (!versioned && hasPrecondition(headers) && !(rules.positions && expected)) {
    const problem = rules.positions
      ? "the precondition names no version to replace"
      : "this route does not check versions";
    throw new Rejection("invalid_precondition", `${problem}; remove the precondition`);
  }
  if (warning && rules.strictKeys) {
    throw new Rejection("idempotency_key_invalid", `the idempotency key is weak (${warning}); use a UUID`);
  }
  return {
    grant,
    approval,
    key: key ?? "ringfence-preview",
    keyWarning: warning,
    preview,
    versioned,
    expected,
    // Every route records its writer, or the caller's next write would conflict with this one.
    positions: header(headers, POSITION_HEADER) || (guard.engine.usesPositions ? "" : undefined),
    denied: header(headers, "Ringfence-Denied"),
    requestId: header(headers, "X-Request-Id"),
  };
}

export function buildAttempt(credentials: Credentials, change: Change): Attempt {
  if (!isResourceId(change.resource)) {
    throw new Rejection(
      "invalid_resource",
      "a resource ID has 1 to 16 segments, each with 1 to 128 characters from `A-Z a-z 0-9 . _ ~ : @ + -`",
    );
  }
  // V8 is several times slower at adding members after a spread.
  const attempt = Object.assign({}, credentials, change, {
    businessKey:
      change.businessKey === undefined ? undefined : encodeBusinessKey([change.businessKey].flat()),
    isShared: change.isShared && hasRules(credentials.grant),
    mayNeedApproval: credentials.approval !== undefined || hasRules(credentials.grant),
    command: undefined,
    fingerprint: "",
  });
  exactly(() => identify(attempt));
  return attempt;
}

/** Returns whether any write under a grant can need approval. */
function hasRules(grant: GrantClaims): boolean {
  const { scopes, groups = [] } = grant as Partial<Record<"scopes" | "groups", { apr?: string[] }[]>>;
  return [...(scopes ?? []), ...groups].some(({ apr }) => apr?.length);
}

/** Returns a copy as JSON, so that a preview reports the fingerprinted command even if the handler modifies it. */
export function snapshot(command: unknown): unknown {
  return JSON.parse(exactly(() => canonicalJson(command)));
}

function exactly<Result>(serialize: () => Result): Result {
  try {
    return serialize();
  } catch (error) {
    throw error instanceof CommandError ? new Rejection(error.code, error.message) : error;
  }
}

export function encodeBusinessKey(parts: string[]): string {
  if (parts.some(Boolean) && parts.every((part) => typeof part === "string" && !part.includes("\0"))) {
    // A single part that resembles a JSON array must not collide with a composite key.
    const key =
      parts.length === 1 && parts[0] && !parts[0].startsWith("[") ? parts[0] : JSON.stringify(parts);
    if (Buffer.byteLength(key) <= MAX_BUSINESS_KEY_BYTES) return key;
  }
  const rule = `a business key must be a string of 1 to ${MAX_BUSINESS_KEY_BYTES} bytes without NUL`;
  throw new Rejection("invalid_field", rule, { field: "business_key" });
}
