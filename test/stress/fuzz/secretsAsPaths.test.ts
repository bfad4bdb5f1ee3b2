/** The content of a credentials file is passed wherever its path belongs. No output may contain it. */
import { assert, describe, it } from "@effect/vitest"
import { Storage } from "@google-cloud/storage"
import { Effect, Layer, Redacted, Result, type Scope } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as FromUrl from "effect-lock/fromUrl"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import { FetchHttpClient } from "effect/http"
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { devNull, tmpdir } from "node:os"
import * as path from "node:path"
import { afterAll } from "vitest"
import * as AzureErrors from "../../../src/backends/records/stores/azure/errors.ts"
import { parse } from "../../../src/urls/parsing/parse.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { withVariables } from "../../support/servers/variables.ts"
import { assertNoSecret, captureConsole, captureOutput, traces } from "./secretSearch.ts"

const folder = mkdtempSync(path.join(tmpdir(), "effect-lock-secrets-"))
afterAll(() => rmSync(folder, { recursive: true, force: true }))
afterAll(captureConsole())

const secret = "cAnArY0fASeCrEt"
const texts = [
  `-----BEGIN PRIVATE KEY-----\n${secret}\n-----END PRIVATE KEY-----\n`,
  `kind: Config\nusers:\n- name: u\n  user:\n    token: ${secret}\n`,
  JSON.stringify({ type: "service_account", private_key: secret }),
  JSON.stringify({ type: "service_account", private_key: secret.repeat(100) }, null, 2),
  `${btoa(`{"alg":"HS256","typ":"JWT"}`)}.e30.${secret}`
]
const contents = [...texts, ...texts.map(btoa)]
const secrets = [secret, ...texts.map((text) => btoa(text).slice(20, 40))]

/** Makes a layer that is told to read `file`. Its server is at `host`, which refuses connections. */
type Place = (file: string, host: string) => Layer.Layer<LockBackend, unknown>

const withEnvironment = (variables: Parameters<typeof withVariables>[0], layer: () => ReturnType<Place>) =>
  Layer.unwrap(Effect.map(withVariables(variables), layer))

const jsonFile = (content: object): string => {
  const file = path.join(folder, "config.json")
  writeFileSync(file, JSON.stringify(content))
  return file
}

const inKubeconfig = (field: string): Place => (file, host) =>
  Kubernetes.layerKubeconfig({
    path: jsonFile({
      "current-context": "c",
      contexts: [{ name: "c", context: { cluster: "k", user: "u" } }],
      clusters: [{ name: "k", cluster: { server: `https://${host}`, [field]: file } }],
      users: [{ name: "u", user: { [field]: file } }]
    })
  })

const gcs = (host: string, options?: { readonly keyFilename: string }) =>
  Gcs.layer({
    bucket: "locks",
    storage: new Storage({ projectId: "p", apiEndpoint: `http://${host}`, useAuthWithCustomEndpoint: true, ...options })
  }).pipe(Layer.provide(FetchHttpClient.layer))

// The SDK retries this file for three seconds, so it is tested with only one content.
const containerToken = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"

const inAwsVariable = (name: string): Place => (file, host) =>
  withEnvironment({
    AWS_ENDPOINT_URL: `http://${host}`,
    AWS_CONTAINER_CREDENTIALS_FULL_URI: name === containerToken ? `http://${host}` : undefined,
    AWS_ROLE_ARN: "arn:aws:iam::000000000000:role/locks",
    [name]: file
  }, () => FromUrl.layer(`s3://locks/?region=us-east-1&endpoint=http://${host}`))

const inUrl = (url: string): Place => (file, host) =>
  FromUrl.layer(Redacted.make(`${url.replace("HOST", host)}=${encodeURIComponent(file)}`))

const placesOf = (names: ReadonlyArray<string>, placeOf: (name: string) => Place): Record<string, Place> =>
  Object.fromEntries(names.map((name) => [name, placeOf(name)]))

/** The places whose errors name a missing file. */
const naming: Record<string, Place> = {
  "Kubernetes' path": (file) => Kubernetes.layerKubeconfig({ path: file }),
  "Kubernetes' directory": (directory, host) => Kubernetes.layerInCluster({ directory, endpoint: `https://${host}` }),
  KUBECONFIG: (file) => withEnvironment({ KUBECONFIG: file }, () => Kubernetes.layerKubeconfig({})),
  ...placesOf(["certificate-authority", "client-certificate", "client-key", "tokenFile"], inKubeconfig),
  keyFilename: (keyFilename, host) => gcs(host, { keyFilename }),
  GOOGLE_APPLICATION_CREDENTIALS: (file, host) =>
    withEnvironment({ GOOGLE_APPLICATION_CREDENTIALS: file }, () => gcs(host))
}

const places: Record<string, Place> = {
  ...naming,
  ...placesOf([
    "AWS_CONFIG_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    containerToken
  ], inAwsVariable),
  ...placesOf([
    "k8s://default?kubeconfig",
    "rediss://HOST?key",
    "postgres://user@HOST/db?sslkey",
    "mongodb://HOST/db?tls=true&tlsCertificateKeyFile",
    "mongodb://HOST/db?tls=true&tlsCRLFile"
  ], inUrl)
}

// Keeps the SDKs from looking for this machine's credentials.
const isolated: Effect.Effect<unknown, never, Scope.Scope> = Effect.suspend(() =>
  withVariables({
    ...Object.fromEntries(
      Object.keys(process.env).filter((name) => name.startsWith("AWS_")).map((name) => [name, undefined])
    ),
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_CONFIG_FILE: devNull,
    AWS_SHARED_CREDENTIALS_FILE: devNull,
    METADATA_SERVER_DETECTION: "none"
  })
)

const use = (place: Place, file: string) =>
  Effect.flatMap(
    Effect.andThen(isolated, closedPort),
    (port) => Effect.provide(Lock.inspect("k"), place(file, `127.0.0.1:${port}`))
  )

describe("credentials in place of a path", () => {
  it.effect.each(Object.keys(places))("the content of %s is never shown", (name) =>
    Effect.gen(function*() {
      for (const content of name === containerToken ? texts.slice(-1) : contents) {
        assertNoSecret(yield* captureOutput(name, use(places[name]!, content)), secrets)
      }
    }))

  it.effect.each(Object.keys(naming))("an ordinary wrong path in %s is named", (name) =>
    Effect.gen(function*() {
      const file = path.join(folder, "missing.json")
      assert.include(String(yield* Effect.flip(use(naming[name]!, file))), "missing.json")
    }))

  it("the URL that the command line prints does not show them", () => {
    for (const option of ["tlsCertificateKeyFile", "tlsCAFile", "tlsCRLFile"]) {
      for (const content of contents) {
        const { shown } = Result.getOrThrow(parse(`mongodb://host/db?${option}=${encodeURIComponent(content)}`))
        assert.isEmpty(traces(shown, secrets), option)
      }
    }
  })

  it("the error of an Azure credential that can't read its file is not quoted", () => {
    for (const name of ["Error", "CredentialUnavailableError", "AggregateAuthenticationError"]) {
      for (const content of contents) {
        const error: unknown = Result.merge(Result.try(() => readFileSync(content)))
        const failure = Object.assign(error as Error, { name })
        assert.isEmpty(traces(AzureErrors.reasonOf(failure, "locks", { hasWorked: false }), secrets))
      }
    }
  })
})
