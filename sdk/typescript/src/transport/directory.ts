/** The directory that `RINGFENCE_DIR` names: a client profile, or a local cluster of `ringfence up`. */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { ConfigurationError, messageOf } from "../common/errors.js";

const PROFILE = "profile.json";
const PROFILE_FORMAT = 1;

export function readUrls(dir: string): string[] {
  if (!isProfile(dir)) return readLocalCluster(dir, (file) => file.nodes.map((node) => node.api));
  return read(join(dir, PROFILE), 'expected {"format": 1, "urls": ["https://HOST:PORT"]}', (text) => {
    const { format = PROFILE_FORMAT, urls } = JSON.parse(text) as { format?: unknown; urls?: unknown };
    if (format !== PROFILE_FORMAT) throw new Error(`format ${JSON.stringify(format)} is not supported`);
    if (Array.isArray(urls) && urls.length > 0 && urls.every((url) => typeof url === "string")) return urls;
    throw new Error("`urls` is not a list of URLs");
  });
}

export function readToken(dir: string, role: string): string | undefined {
  if (!isProfile(dir)) return readLocalCluster(dir, (file) => file.tokens[role]);
  return read(join(dir, `${role}.token`), "pass another `role` or a `token`", (text) => {
    if (!text) throw new Error("the file is empty");
    return text;
  });
}

export function findCa(dir: string): string | undefined {
  const path = join(dir, "ca.pem");
  return isProfile(dir) && existsSync(path) ? path : undefined;
}

export function readGatewayUrl(dir: string): string | undefined {
  const path = join(dir, "gateway.url");
  return existsSync(path) ? read(path, "set RINGFENCE_GATEWAY_URL", String) : undefined;
}

function isProfile(dir: string): boolean {
  return existsSync(join(dir, PROFILE)) && !existsSync(join(dir, "cluster.json"));
}

interface LocalCluster {
  nodes: { api: string }[];
  tokens: Record<string, string>;
}

function readLocalCluster<T>(dir: string, select: (file: LocalCluster) => T): T {
  const advice = `use a directory with ${PROFILE}, or that of \`ringfence up\``;
  return read(join(dir, "cluster.json"), advice, (text) => select(JSON.parse(text) as LocalCluster));
}

function read<T>(path: string, advice: string, parse: (text: string) => T): T {
  try {
    // `trim` also removes a byte order mark.
    return parse(readFileSync(path, "utf8").trim());
  } catch (error) {
    // A syntax error quotes the file, which may hold tokens.
    const problem = error instanceof SyntaxError ? "invalid JSON" : messageOf(error);
    throw new ConfigurationError(`failed to read ${path} (${problem}); ${advice}`);
  }
}
