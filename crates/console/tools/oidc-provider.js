// An OpenID provider for the sign-in tests. It signs in any configured account without a password.
// Usage: node oidc-provider.js '{"port": 1234, "clients": [...], "accounts": {"login": {"id_token": {}, "userinfo": {}}}}'
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import process from "node:process";
import Provider from "oidc-provider";

const { port, clients, accounts } = JSON.parse(process.argv[2]);
// The nodes are on 127.0.0.1, so a browser treats the provider as another site.
const issuer = `http://localhost:${port}`;
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

// The built-in pages load a font from the internet.
const LOGIN_PAGE = `<!doctype html><title>Provider</title>
<form><label>Account <input name="login"></label><button>Continue</button></form>`;

const provider = new Provider(issuer, {
  clients,
  claims: { openid: ["sub"], email: ["email", "email_verified"], profile: ["groups", "realm", "nickname"] },
  conformIdTokenClaims: false,
  cookies: { keys: [randomUUID()] },
  features: { devInteractions: { enabled: false } },
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  pkce: { required: () => true },
  findAccount: (_, id) => ({ accountId: id, claims: (use) => ({ sub: id, ...accounts[id][use] }) }),
  renderError: (context, error) => {
    context.body = error;
  },
});

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = new URL(request.url, issuer).searchParams.get("login");
  if (accountId === null) {
    response.setHeader("Content-Type", "text/html").end(LOGIN_PAGE);
    return;
  }
  if (!Object.hasOwn(accounts, accountId)) {
    await provider.interactionFinished(request, response, { error: "access_denied" });
    return;
  }
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

const serve = provider.callback();
createServer((request, response) => {
  if (request.url.startsWith("/interaction/")) {
    interact(request, response).catch((error) => response.writeHead(500).end(String(error)));
  } else {
    serve(request, response);
  }
}).listen(port, "127.0.0.1");
