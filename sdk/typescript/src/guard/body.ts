/** The request body of a guarded Express route. */
import { createHash } from "node:crypto";
import express, { type Request, type Response } from "express";
import { parseJson } from "./json.js";
import { Rejection } from "./rejection.js";

export interface BodyOptions {
  /** Accepts any media type. `req.body` is then a `Buffer`, and the command is its type and digest. */
  rawBody?: boolean;
  /** Default: 1 MiB. */
  maxBodyBytes?: number;
}

/** Sets `req.body`, and returns the default command: the JSON body, `null` without one, or a digest. */
export async function readBody(req: Request, res: Response, options: BodyOptions): Promise<unknown> {
  const isSent = "transfer-encoding" in req.headers || Number(req.headers["content-length"]) > 0;
  const body = isSent ? await receive(req, res, options.maxBodyBytes ?? 1024 * 1024) : Buffer.alloc(0);
  const isBytes = Buffer.isBuffer(body);
  if (body === undefined || (options.rawBody && !isBytes)) {
    throw new TypeError("other middleware has consumed the body; register it after the guarded routes");
  }
  if (options.rawBody && isBytes) {
    req.body = body;
    const sha256 = createHash("sha256").update(body).digest("hex");
    return { media_type: req.headers["content-type"] ?? null, sha256 };
  }
  if (isBytes && body.length === 0) return null;
  if (!req.is(["application/json", "application/*+json"])) {
    throw new Rejection(
      "unsupported_media_type",
      "the body is not JSON; send `Content-Type: application/json`",
    );
  }
  req.body = isBytes ? parseJson(body) : body;
  return req.body;
}

/** Returns the bytes, or the result of a body parser that ran earlier. */
async function receive(req: Request, res: Response, limit: number): Promise<unknown> {
  if (req.readableEnded) return req.body;
  const failure = await new Promise<unknown>((resolve) =>
    express.raw({ type: () => true, limit })(req, res, resolve),
  );
  if (!failure && Buffer.isBuffer(req.body)) return req.body;
  throw (failure as { status?: number } | undefined)?.status === 413
    ? new Rejection("body_too_large", `the body exceeds ${limit} bytes; send a smaller one`)
    : new Rejection("malformed_json", "the body is incomplete or wrongly encoded; send it again");
}
