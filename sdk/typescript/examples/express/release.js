// Validation of the request body.
import { Rejection } from "ringfence/express";

const IMMUTABLE = /^(sha256:[\da-fA-F]{64}|[\da-fA-F]{40}|\d+\.\d+\.\d+)$/;

export function parseRelease(body) {
  const { artifact, ...others } = typeof body === "object" && !Array.isArray(body) ? { ...body } : {};
  const [field] = Object.keys(others);
  if (field !== undefined) throw new Rejection("unknown_field", "send only `artifact`", { field });
  if (typeof artifact !== "string") {
    throw new Rejection("invalid_field", "`artifact` must be a string", { field: "artifact" });
  }
  if (!IMMUTABLE.test(artifact)) {
    throw new Rejection("mutable_reference", "use a digest, a full commit ID or an exact version");
  }
  return { artifact };
}
