import { resolve } from "node:path";
import { ConfigurationError } from "../common/errors.js";
import { rejectUnknown } from "../common/options.js";
import { checkDuration } from "../common/time.js";
import { findCa, readToken, readUrls } from "./directory.js";
import { Tls } from "./tls.js";

/** The options of a client. It ignores proxy variables. */
export interface ClientOptions {
  /** Node URLs, as an array or comma-separated. Default: `RINGFENCE_URL`. */
  url?: string | readonly string[];
  /** Role token or run credential. Default: `RINGFENCE_TOKEN`. */
  token?: string;
  /**
   * A profile or a local cluster, which supplies the URLs and the token. The option overrides `RINGFENCE_URL` and
   * `RINGFENCE_TOKEN`; the variable does not. Default: `RINGFENCE_DIR`.
   */
  dir?: string;
  /** The role whose token to take from `dir`. Default: `orchestrator`. */
  role?: string;
  /** CA certificates, PEM. Default: `RINGFENCE_CA_FILE`, the profile's `ca.pem`, or Node's CAs. */
  caFile?: string;
  /** Client certificate, PEM. Default: `RINGFENCE_CLIENT_CERT_FILE`. */
  certFile?: string;
  /** Client key, PEM. Default: `RINGFENCE_CLIENT_KEY_FILE`. */
  keyFile?: string;
  /** Time for one call, including retries. Default: 15 s. */
  timeoutMs?: number;
  /** Requests compact grants. Default: `RINGFENCE_COMPACT_GRANTS`. */
  compactGrants?: boolean;
}

/** The directory and role from which a token was read. */
export interface TokenSource {
  name: string;
  read: () => string | undefined;
}

export interface Settings {
  urls: string[];
  dir?: string;
  token?: string;
  tokenSource?: TokenSource;
  tls: Tls;
  timeoutMs: number;
  compactGrants: boolean;
}

function variable(name: string): string | undefined {
  return process.env[`RINGFENCE_${name}`]?.trim() || undefined;
}

export function resolveSettings(options: ClientOptions): Settings {
  const {
    dir = variable("DIR"),
    url = options.dir ? undefined : variable("URL"),
    token = options.dir ? undefined : variable("TOKEN"),
    role = "orchestrator",
    caFile = variable("CA_FILE") ?? (dir ? findCa(dir) : undefined),
    certFile = variable("CLIENT_CERT_FILE"),
    keyFile = variable("CLIENT_KEY_FILE"),
    timeoutMs = 15_000,
    compactGrants = /^(1|true|yes|on)$/i.test(variable("COMPACT_GRANTS") ?? ""),
    ...rest
  } = options;
  rejectUnknown(rest);
  const urls = [url ?? (dir ? readUrls(dir) : [])].flat().flatMap((list) => list.match(/[^\s,]+/g) ?? []);
  if (urls.length === 0)
    throw new ConfigurationError("no cluster specified; pass `url`, or set RINGFENCE_URL or RINGFENCE_DIR");
  // The process may change its working directory before the token is read again.
  const tokenDir = dir && resolve(dir);
  const tokenSource =
    token == null && tokenDir
      ? { name: `${role} ${tokenDir}`, read: () => checkToken(readToken(tokenDir, role)) }
      : undefined;
  return {
    urls: urls.map(baseUrl),
    dir: tokenDir,
    token: tokenSource ? tokenSource.read() : checkToken(token),
    tokenSource,
    tls: new Tls({ ca: caFile, cert: certFile, key: keyFile }),
    timeoutMs: checkDuration("timeoutMs", timeoutMs),
    compactGrants,
  };
}

function checkToken(text: string | undefined): string | undefined {
  const token = text?.trim() || undefined;
  if (token && /[^!-~]/.test(token))
    throw new ConfigurationError("the token contains spaces or non-ASCII characters; pass only the secret");
  return token;
}

function baseUrl(text: string, index: number): string {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url && /^https?:$/.test(url.protocol) && url.href === url.origin + url.pathname)
    return url.href.replace(/\/+$/, "");
  // The text is left out because it may contain a password.
  throw new ConfigurationError(`node URL ${index + 1} is invalid; use http://HOST:PORT or https://HOST:PORT`);
}
