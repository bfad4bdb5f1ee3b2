/** Google's auth library, with a local server that refuses tokens in the words of Google's services. */
import { assert, it } from "@effect/vitest"
import { Storage } from "@google-cloud/storage"
import { Effect } from "effect"
import { once } from "node:events"
import { createServer } from "node:http"
import { createRequire } from "node:module"
import type { AddressInfo } from "node:net"
import { authClientOf } from "../../../src/backends/gcs/endpoint.ts"
import { sourcesOf } from "../../../src/backends/gcs/googleAuth.ts"
import { answering } from "../../support/backends/storeLocks.ts"
import { withVariables } from "../../support/servers/variables.ts"
import { until } from "../../support/until.ts"

// The version of the library that Storage depends on.
const requireBesideStorage = createRequire(createRequire(import.meta.url).resolve("@google-cloud/storage"))
const { Compute, UserRefreshClient } = requireBesideStorage("google-auth-library")

const token = "canary-token"
const impersonation = "/serviceAccounts/locks:generateAccessToken"
const denied = (message: string) => ({
  path: impersonation,
  status: 403,
  body: { error: { code: 403, status: "PERMISSION_DENIED", message: `${message} ${token}` } }
})

it.effect.each([
  {
    advice: "roles/iam.serviceAccountTokenCreator",
    ...denied("Permission 'iam.serviceAccounts.getAccessToken' denied on resource (or it may not exist).")
  },
  {
    advice: "gcloud services enable iamcredentials.googleapis.com",
    ...denied(
      "IAM Service Account Credentials API has not been used in project 1 before or it is disabled. Enable it by "
        + "visiting https://console.developers.google.com/apis/api/iamcredentials.googleapis.com/overview then retry."
    )
  },
  {
    advice: "attribute condition",
    path: "/token",
    status: 400,
    body: {
      error: "unauthorized_client",
      error_description: `The given credential is rejected by the attribute condition. ${token}`
    }
  }
])("the error for a refused token names $advice", ({ advice, body, path, status }) =>
  Effect.gen(function*() {
    const server = createServer((request, response) => {
      const isRefused = request.url === path
      response.writeHead(isRefused ? status : 200, { "content-type": "application/json", connection: "close" })
      response.end(JSON.stringify(isRefused ? body : { access_token: token, expires_in: 3600 }))
    })
    yield* Effect.acquireRelease(
      Effect.promise(() => once(server.listen(0, "127.0.0.1"), "listening")),
      () => Effect.sync(() => server.close())
    )
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
    const credentials = {
      type: "external_account",
      audience: "pool",
      subject_token_type: "urn:ietf:params:oauth:token-type:jwt",
      token_url: `${url}/token`,
      service_account_impersonation_url: url + impersonation,
      credential_source: { url: `${url}/subject` }
    }
    const [source] = sourcesOf(authClientOf(new Storage({ projectId: "p", credentials }))!, url, undefined)
    const reason = yield* Effect.flip(source)
    assert.strictEqual(reason._tag, "Unauthorized")
    assert.include(reason.detail, advice)
    assert.notInclude(reason.detail, token)
  }))

it.effect("a first request for a token that times out is an outage, and a later one succeeds", () =>
  Effect.gen(function*() {
    let isSilent = true
    const port = yield* answering((response) => {
      if (isSilent) return
      response.setHeader("content-type", "application/json").end(JSON.stringify({ access_token: token }))
    })
    const url = `http://127.0.0.1:${port}`
    const client = new UserRefreshClient({
      refreshToken: "made-up",
      endpoints: { oauth2TokenUrl: url },
      transporterOptions: { timeout: 200, retryConfig: { retry: 0 } }
    })
    const [source] = sourcesOf(client, url, undefined)
    const { _tag, detail } = yield* Effect.flip(source)
    assert.match(`${_tag}: ${detail}`, /^Unreachable: .*did not answer in time/)
    isSilent = false
    yield* until("a token is issued", Effect.isSuccess(source))
  }))

it.effect("the error for a pod on GKE without its binding names Workload Identity", () =>
  Effect.gen(function*() {
    const port = yield* answering((response) =>
      response.writeHead(403, { "metadata-flavor": "Google", "content-type": "text/plain" }).end(
        "Unable to generate access token; IAM returned 403 Forbidden: Permission 'iam.serviceAccounts.getAccessToken' "
          + `denied on resource ${token}`
      )
    )
    yield* withVariables({ GCE_METADATA_IP: undefined, GCE_METADATA_HOST: `127.0.0.1:${port}` })
    const [source] = sourcesOf(new Compute(), `http://127.0.0.1:${port}`, undefined)
    const { _tag, detail } = yield* Effect.flip(source)
    assert.match(`${_tag}: ${detail}`, /^Unauthorized: .*Workload Identity binding is missing/)
    assert.notInclude(detail, token)
  }))
