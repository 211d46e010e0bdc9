/** TLS settings that follow their files, and the causes of TLS failures. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import { ConfigurationError, isError, messageOf, warn } from "../common/errors.js";
import { now } from "../common/time.js";

const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
const UNFINISHED = /-----BEGIN CERTIFICATE|\n-{1,5}[A-Z ]*$/;
const UNTRUSTED = /CERT|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$/;
const REJECTED = /^ERR_SSL_.*ALERT_.*(CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR)/;
const REPEAT_WARNING_MS = 60_000;

type Parts = Partial<Record<"ca" | "cert" | "key", string>>;

export class Tls {
  readonly files: Parts;
  readonly #repeatAt = new Map<string, number>();
  #contents: Parts = {};
  #context?: SecureContext;

  constructor(files: Parts) {
    if (!files.cert !== !files.key)
      throw new ConfigurationError("mutual TLS needs both `certFile` and `keyFile`");
    try {
      // The process may change its working directory before the files are read again.
      this.files = mapParts(files, resolve);
      const contents = mapParts(files, (file) => readFileSync(file, "utf8"));
      // Node accepts any content as a list of CAs, and then trusts no server.
      if (files.ca && !contents.ca?.includes("CERTIFICATE-----"))
        throw new Error(`${files.ca} has no PEM certificate`);
      if (files.ca || files.cert) this.#use(contents);
    } catch (cause) {
      throw new ConfigurationError(`failed to load the TLS files: ${messageOf(cause)}`, { cause });
    }
  }

  /** Reads the files again, and returns the context for a new connection. */
  context(): SecureContext | undefined {
    const { ca, cert, key } = this.files;
    if (ca) this.#reload({ ca });
    if (cert) this.#reload({ cert, key });
    return this.#context;
  }

  /** Describes an error if it is a TLS failure. It also warns, because renewals and streams retry silently. */
  report(url: string, error: unknown): string | undefined {
    const cause = describeFailure(error);
    if (cause) this.#warn(`TLS with ${url} failed`, cause);
    return cause;
  }

  #reload(files: Parts): void {
    try {
      // A pipe can be read only once.
      if (!Object.values(files).every((file) => statSync(file).isFile())) return;
      const latest = mapParts(files, (file) => readFileSync(file, "utf8"));
      if (Object.entries(latest).every(([name, text]) => this.#contents[name as keyof Parts] === text))
        return;
      if (latest.ca !== undefined) requireOneValid(parseCertificates(latest.ca));
      else checkIdentity(latest);
      this.#use({ ...this.#contents, ...latest });
    } catch (error) {
      this.#warn(
        `failed to reload ${files.ca ?? files.cert}, so its previous content stays in use`,
        messageOf(error),
      );
    }
  }

  #use(contents: Parts): void {
    this.#context = createSecureContext(contents);
    this.#contents = contents;
  }

  #warn(message: string, cause: string): void {
    if (now() < (this.#repeatAt.get(message + cause) ?? -Infinity)) return;
    this.#repeatAt.set(message + cause, now() + REPEAT_WARNING_MS);
    warn(message, cause);
  }
}

/** In TLS 1.3, this arrives after the request was written. The node has not read it. */
export function isCertificateRejected(error: unknown): boolean {
  return REJECTED.test(codeOf(error));
}

function describeFailure(error: unknown): string | undefined {
  const code = codeOf(error);
  if (REJECTED.test(code))
    return `the node rejected the client certificate (${code}); check \`certFile\` or RINGFENCE_CLIENT_CERT_FILE`;
  if (code.startsWith("ERR_SSL_")) return `${code}; check that the URL's port serves TLS`;
  if (UNTRUSTED.test(code))
    return `${messageOf(error)}; check the node's certificate, and \`caFile\` or RINGFENCE_CA_FILE`;
  return isError(error) && error.cause ? describeFailure(error.cause) : undefined;
}

function codeOf(error: unknown): string {
  return isError(error) && "code" in error ? String(error.code) : "";
}

function mapParts(parts: Parts, convert: (value: string) => string): Parts {
  return Object.fromEntries(
    Object.entries(parts).flatMap(([name, value]) => (value ? [[name, convert(value)]] : [])),
  );
}

function parseCertificates(pem: string): X509Certificate[] {
  const blocks = pem.match(CERTIFICATE);
  if (!blocks || UNFINISHED.test(pem.replace(CERTIFICATE, "")))
    throw new Error("the file is incomplete or not a PEM certificate");
  return blocks.map((block) => new X509Certificate(block));
}

function checkIdentity({ cert = "", key = "" }: Parts): void {
  const leaf = parseCertificates(cert)[0]!;
  requireOneValid([leaf]);
  // `createSecureContext` accepts an empty key, and one of another algorithm.
  if (!leaf.checkPrivateKey(createPrivateKey(key))) throw new Error("the key belongs to another certificate");
}

function requireOneValid(certificates: X509Certificate[]): void {
  const at = Date.now();
  if (certificates.some((each) => Date.parse(each.validFrom) <= at && at <= Date.parse(each.validTo))) return;
  const { validFrom, validTo } = certificates[0]!;
  throw new Error(`the certificate is valid only from ${validFrom} to ${validTo}`);
}
