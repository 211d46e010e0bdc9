/** Creating a token, whose secret is only in the first response. */
import { randomUUID } from "node:crypto";
import { Unavailable, warn } from "../common/errors.js";
import type { SendOptions, Session } from "./session.js";
import { route } from "./wire.js";

const MAX_LOST_SECRETS = 3;

interface Token {
  id: string;
  secret: string | null;
}

export async function createToken(session: Session, options: SendOptions): Promise<Token> {
  const create = async (key: string) =>
    (await session.send<Token>("POST", "/v1/tokens", { ...options, key })).body;

  // Under the caller's own key, an earlier call may have received the secret, and the token may be in use.
  if (options.key !== undefined) {
    const token = await create(options.key);
    if (!token.secret)
      warn(
        `the secret of ${token.id} was only in the first response`,
        "if that was lost, revoke the token and create another under a new key",
      );
    return token;
  }

  for (let lost = 0; lost < MAX_LOST_SECRETS; lost++) {
    const token = await create(randomUUID());
    if (token.secret) return token;
    await session
      .send("DELETE", route`/v1/tokens/${token.id}`, { ...options, body: undefined })
      .catch((error: unknown) => warn(`failed to revoke ${token.id}, whose secret was lost`, error));
  }
  throw new Unavailable(
    "unreachable",
    `the responses with the secrets of ${MAX_LOST_SECRETS} new tokens were lost; ` +
      "check the connection to the cluster, and create the token again",
  );
}
