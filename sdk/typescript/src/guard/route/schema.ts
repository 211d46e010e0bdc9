/** Validation with a library that implements Standard Schema, such as Zod, Valibot or ArkType. */
import { Rejection } from "../common/rejection.js";

/** A validation error in the form that Standard Schema defines. */
export interface SchemaIssue {
  /** The problem. */
  readonly message: string;
  /** The members that lead to the invalid value. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The result of a {@link StandardSchema}. */
export type SchemaResult<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly SchemaIssue[] };

/** A schema of any library that implements [Standard Schema](https://standardschema.dev). */
export interface StandardSchema<Output> {
  /** The members that the standard defines. */
  readonly "~standard": {
    readonly validate: (value: unknown) => SchemaResult<Output> | Promise<SchemaResult<Output>>;
  };
}

export function isSchema(value: unknown): value is StandardSchema<unknown> {
  return typeof (value as Partial<StandardSchema<unknown>> | null)?.["~standard"]?.validate === "function";
}

export async function applySchema<Output>(schema: StandardSchema<Output>, body: unknown): Promise<Output> {
  const result = await schema["~standard"].validate(body);
  if (result.issues) throw invalidField(result.issues[0]);
  return result.value;
}

/** Returns the rejection for an error that a validation library has thrown, if it is one. */
export function asInvalidField(error: unknown): Rejection | undefined {
  const { issues } = (error ?? {}) as { issues?: Partial<SchemaIssue>[] };
  const issue = Array.isArray(issues) ? issues[0] : undefined;
  return typeof issue?.message === "string" ? invalidField(issue as SchemaIssue) : undefined;
}

function invalidField(issue: SchemaIssue | undefined): Rejection {
  const field = Array.from(issue?.path ?? [], (step) =>
    String(typeof step === "object" ? step.key : step),
  ).join(".");
  const detail = `${field ? `\`${field}\`` : "the body"} is invalid: ${issue?.message ?? "correct it"}`;
  return new Rejection("invalid_field", detail, field ? { field } : {});
}
