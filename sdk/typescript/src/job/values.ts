/** The stored forms of a step's input and result, which use the encoding of run-once functions. */
import { createHash } from "node:crypto";
import { messageOf, StepError, warn } from "../common/errors.js";
import { canonicalJson } from "../common/fingerprint.js";
import { decodeResult, encodeCommand, encodeResult } from "../common/values.js";
import type { Lease } from "../lease.js";

const MAX_RESULT_BYTES = 32 << 10;

export function digestOf(text: string): string {
  return `sha256:${createHash("sha256").update(text).digest("hex")}`;
}

export function digestInput(step: string, input: unknown): string {
  return digestOf(encodeInput(step, input));
}

export function encodeInput(step: string, input: unknown): string {
  try {
    const list = input === undefined ? [] : [encodeCommand(input, "input")];
    return canonicalJson(list);
  } catch (error) {
    const { cause = error } = error as Error;
    throw new StepError(
      "invalid_step",
      `cannot compare the input of the step "${step}": ${messageOf(cause)}; pass only data that identifies its effect`,
      { cause },
    );
  }
}

/** Returns why the cluster must not store a result. */
export function resultProblem(text: string, { run, grant }: Lease): string | undefined {
  if (Buffer.byteLength(text) > MAX_RESULT_BYTES) return "exceeds 32 KiB";
  // Every renewal brings another grant, but all of them have the same header.
  const secrets = [run.token, run.client.session.token, grant.replace(/\..*/, ".")];
  return secrets.some((secret) => secret && text.includes(secret))
    ? "contains a credential or a grant"
    : undefined;
}

export function serializeResult(step: string, value: unknown, lease: Lease): string {
  const subject = `the result of the step "${step}"`;
  try {
    const { body, simplified } = encodeResult(value);
    const text = JSON.stringify(body);
    const problem = resultProblem(text, lease);
    if (problem) throw new TypeError(`its JSON ${problem}`);
    if (simplified.length > 0) warn(`${subject} loses its methods; return plain data`, simplified[0]);
    return text;
  } catch (cause) {
    throw new StepError(
      "invalid_step",
      `cannot store ${subject}: ${messageOf(cause)}; return only the data that the job needs, such as an ID`,
      { cause },
    );
  }
}

export function parseResult(text: string): unknown {
  return decodeResult(JSON.parse(text));
}
