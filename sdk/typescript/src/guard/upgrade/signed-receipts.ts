/** The receipts that an earlier release has left in the outbox. They are signed tokens. */
import { receiptText } from "../common/receipt-text.js";

const MAX_CHANGED_FIELDS = 64;
const EXACT_CLAIMS = [
  "stage",
  "resource",
  "action",
  "run",
  "lease",
  "fence",
  "from_state",
  "to_state",
  "status",
  "changes",
  "change_count",
  "change_scopes",
  "conflicts",
  "writer",
  "transaction",
];
const TEXT_CLAIMS = [
  "method",
  "route",
  "request_id",
  "fingerprint",
  "precondition",
  "provider_reference",
  "resulting_etag",
  "error",
];

/** Returns the body of `POST /v1/audit`. Throws if the token's claims are malformed. */
export function fromSigned(claims: Record<string, unknown>): object {
  const fields = (claims.changed_fields as string[]).slice(0, MAX_CHANGED_FIELDS);
  const receipt: Record<string, unknown> = {
    operation: claims.approval ?? undefined,
    idempotency_key: claims.key_hash ?? undefined,
    changed_fields: fields.map((field) => receiptText(field) ?? ""),
  };
  for (const name of EXACT_CLAIMS) receipt[name] = claims[name] ?? undefined;
  for (const name of TEXT_CLAIMS) receipt[name] = receiptText(claims[name] as string | undefined);
  return receipt;
}
