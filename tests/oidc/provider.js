// An OpenID Connect provider for the tests: `node provider.js SETTINGS.json`. See identity_provider.py.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

// Read for each use, so that a test can change people and their groups.
const read = () => JSON.parse(readFileSync(process.argv[2]));
const settings = read();
const page = (body) => `<!doctype html><html lang="en"><title>Test provider</title>${body}</html>`;

// Each start has a new signing key, as after a rotation.
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

const provider = new Provider(settings.issuer, {
  jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid: randomUUID() }] },
  cookies: { keys: [randomUUID()] },
  clients: [
    {
      client_id: settings.client_id,
      client_secret: settings.client_secret,
      redirect_uris: settings.redirect_uris,
      grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
    },
  ],
  pkce: { required: () => true },
  claims: { openid: ["sub"], profile: ["preferred_username"], email: ["email"], groups: ["groups"] },
  conformIdTokenClaims: !settings.claims_in_id_token,
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...read().people[sub] }) }),
  features: {
    devInteractions: { enabled: false },
    userinfo: { enabled: !settings.claims_in_id_token },
    // The library's own pages load fonts from the internet.
    deviceFlow: {
      enabled: true,
      userCodeInputSource: (context, form) => (context.body = page(form)),
      userCodeConfirmSource: (context, form) => (context.body = page(form)),
      successSource: (context) => (context.body = page("Confirmed")),
    },
  },
  renderError: (context, error) => (context.body = page(JSON.stringify(error))),
});

/** Ask only who the person is, and take their consent for granted. */
async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === "GET") {
    response.setHeader("content-type", "text/html");
    return response.end(page('<form method="post"><label>Account<input name="account"></label><button>Sign in</button></form>'));
  }
  const accountId = new URLSearchParams(await text(request)).get("account");
  if (!Object.hasOwn(read().people, accountId)) {
    return provider.interactionFinished(request, response, { error: "access_denied", error_description: "no such account" });
  }
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const serve = provider.callback();
createServer({ cert: readFileSync(settings.certificate), key: readFileSync(settings.private_key) }, (request, response) =>
  request.url.startsWith("/interaction/")
    ? interact(request, response).catch((error) => response.writeHead(400).end(String(error)))
    : serve(request, response),
).listen(settings.port, settings.host, () => console.log("listening"));
