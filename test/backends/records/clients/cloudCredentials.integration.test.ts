/** Credentials that fail for a while, on each backend whose credentials expire. No SDK asks the machine for any. */
import { BlobServiceClient } from "@azure/storage-blob"
import { assert, describe, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger, Redacted } from "effect"
import { Leader, Lock, LockBackend } from "effect-lock"
import * as AzureBlob from "effect-lock/layers/AzureBlob"
import * as DynamoDb from "effect-lock/layers/DynamoDb"
import * as Gcs from "effect-lock/layers/Gcs"
import * as Kubernetes from "effect-lock/layers/Kubernetes"
import * as S3 from "effect-lock/layers/S3"
import { HttpClient } from "effect/http"
import { writeFileSync } from "node:fs"
import { endpoint, fakeApi } from "../../../support/backends/kubernetesLocks.ts"
import { answering, backendAt, type Made, patient, tried } from "../../../support/backends/storeLocks.ts"
import { folder } from "../../../support/commandLine.ts"
import { closedPort } from "../../../support/servers/closedPort.ts"
import { GcsServer, problem } from "../../../support/servers/GcsServer.ts"
import { makeClient } from "../../../support/servers/kubernetesClient.ts"
import { awsOptions, azurite, dynalite, minio } from "../../../support/servers/stores.ts"
import { withVariables } from "../../../support/servers/variables.ts"
import { until } from "../../../support/until.ts"
import { bucket, dynamoTable, type ReceivedRequest, type Refusal } from "./awsAndAzureDoubles.ts"
import { assertOutlastsSilentSts } from "./silentSts.ts"

/** Whether the next request is refused for its credentials, or for a missing right. */
type Verdict = () => "credentials" | "right" | undefined

const onDouble =
  (double: ReturnType<typeof bucket | typeof dynamoTable>, store: typeof minio, codes: Record<string, Refusal>) =>
  (verdict: Verdict) =>
    Effect.map(double as ReturnType<typeof dynamoTable>, (self) => {
      self.refuse = () => codes[verdict() ?? ""]
      return backendAt(store.url(self.port))
    })

const statusOf = (verdict: Verdict) => ({ credentials: 401, right: 403, "": undefined })[verdict() ?? ""]

const backends = {
  s3: onDouble(bucket(), minio, { credentials: [400, "ExpiredToken"], right: [403, "AccessDenied"] }),
  dynamodb: onDouble(dynamoTable(), dynalite, {
    credentials: [400, "UnrecognizedClientException"],
    right: [400, "AccessDeniedException"]
  }),
  azure: onDouble(bucket("azure"), azurite, {
    credentials: [403, "AuthenticationFailed"],
    right: [403, "AuthorizationPermissionMismatch"]
  }),
  "azure behind a firewall": onDouble(bucket("azure"), azurite, {
    credentials: [403, "AuthorizationFailure"],
    right: [403, "AuthorizationPermissionMismatch"]
  }),
  gcs: (verdict: Verdict) =>
    Effect.sync((): Made => {
      const server = new GcsServer()
      server.fault = () => {
        const status = statusOf(verdict)
        return status === undefined
          ? undefined
          : { _tag: "Answer", reply: problem(status, "authError"), applied: false }
      }
      return Effect.provideService(Gcs.make({ bucket: "locks", endpoint }), HttpClient.HttpClient, server.client)
    }),
  kubernetes: (verdict: Verdict) =>
    Effect.map(fakeApi(), (api): Made => {
      const fake = makeClient(api)
      fake.fault = () => {
        const status = statusOf(verdict)
        return status === undefined ? undefined : { when: "before", status }
      }
      const options = { endpoint, kubernetesNamespace: "default", token: Redacted.make("token") }
      return Effect.provideService(Kubernetes.make(options), HttpClient.HttpClient, fake.client)
    })
}

const quietly = Effect.provide(Logger.layer([]))

for (const [name, on] of Object.entries(backends)) {
  describe(`credentials of ${name}`, () => {
    it.live("credentials that are wrong at the first request fail at once, and so does a missing right later", () =>
      Effect.gen(function*() {
        let verdict: ReturnType<Verdict> = "credentials"
        const locks = yield* (yield* on(() => verdict))
        const lock = (key: string) =>
          Effect.provideService(
            Lock.guard(Effect.void, key, { ...patient, outageBudget: Infinity }),
            LockBackend,
            locks
          )
        const failure = (key: string) => Effect.map(Effect.flip(lock(key)), ({ message }) => message)
        assert.match(yield* failure("a"), /failed: Unauthorized: (?!the credentials have worked)/)
        assert.match(yield* failure("a"), /failed: Unauthorized: (?!the credentials have worked)/)
        verdict = undefined
        yield* lock("a")
        verdict = "right"
        assert.match(yield* failure("b"), /failed: Unauthorized: (?!the credentials have worked)/)
      }).pipe(quietly))

    it.live("a standby and a caller that does not wait both retry credentials that worked before", () =>
      Effect.gen(function*() {
        let [requests, refusals] = [0, 0]
        const made = yield* on(() => (requests++, refusals-- > 0 ? "credentials" : undefined))
        const [one, two] = [yield* made, yield* made]
        const standby = yield* Effect.gen(function*() {
          const before = requests
          const lead = Leader.run("k", () => Effect.succeed("led"), patient)
          const standby = yield* Effect.forkScoped(Lock.detached(Effect.provideService(lead, LockBackend, two)))
          yield* until("the standby was answered", () => requests > before + 3)
          refusals = 3
          yield* until("it was refused", () => refusals < 0 || standby.pollUnsafe() !== undefined)
          refusals = 0
          return standby
        }).pipe(Lock.guard("k", patient), Effect.provideService(LockBackend, one))
        assert.strictEqual(yield* Fiber.join(standby), "led")
        refusals = 2
        assert.strictEqual(yield* tried(Effect.succeed(one), "other"), "granted")
        refusals = Infinity
        const last = Lock.guard(Effect.void, "third", { ...patient, outageBudget: 100 })
        const { message } = yield* Effect.flip(Effect.provideService(last, LockBackend, one))
        assert.match(message, /Unauthorized: the credentials have worked, but fail now/)
        refusals = 0
      }).pipe(quietly))
  })
}

describe("the AWS SDK", () => {
  const unset = [
    "ACCESS_KEY_ID",
    "SECRET_ACCESS_KEY",
    "PROFILE",
    "WEB_IDENTITY_TOKEN_FILE",
    "EC2_METADATA_SERVICE_ENDPOINT"
  ]
    .concat(["RELATIVE_URI", "FULL_URI"].map((name) => `CONTAINER_CREDENTIALS_${name}`))
  const only = (variables: Record<string, string>) =>
    withVariables({ ...Object.fromEntries(unset.map((name) => [`AWS_${name}`, undefined])), ...variables })
  const optionsAt = (port: number, more: object = {}) => {
    const { endpoint, region } = awsOptions(port)
    return { endpoint, region, ...more }
  }
  const keyOf = ({ headers }: ReceivedRequest) => /Credential=(\w+)/.exec(headers.authorization ?? "")?.[1]

  /** A credentials file with the key `first`, and a function that replaces the key, in the file and at the service. */
  const keysFor = Effect.fnUntraced(function*(service: { refuse: (received: ReceivedRequest) => Refusal | undefined }) {
    const file = `${yield* folder}/credentials`
    yield* only({ AWS_SHARED_CREDENTIALS_FILE: file })
    const replace = (key: string) => {
      writeFileSync(file, `[default]\naws_access_key_id = ${key}\naws_secret_access_key = made-up\n`)
      service.refuse = (received) => keyOf(received) === key ? undefined : [400, "ExpiredToken"]
    }
    replace("first")
    return replace
  })

  it.live("the SDK reads its credentials file again after a refusal, for S3 and DynamoDB", () =>
    Effect.gen(function*() {
      const [s3, dynamo] = [yield* bucket(), yield* dynamoTable()]
      for (
        const [service, made] of [
          [s3, S3.make({ bucket: "my-locks", options: optionsAt(s3.port) })],
          [dynamo, DynamoDb.make({ table: "locks", options: optionsAt(dynamo.port) })]
        ] as const
      ) {
        const replace = yield* keysFor(service)
        const same = Effect.succeed(yield* made)
        assert.strictEqual(yield* tried(same), "granted")
        replace("second")
        assert.strictEqual(yield* tried(same), "granted")
      }
    }))

  it.live("new credentials don't move the locks to a region that the environment names by then", () =>
    Effect.gen(function*() {
      const service = yield* dynamoTable()
      const replace = yield* keysFor(service)
      yield* withVariables({ AWS_REGION: "eu-west-1" })
      const { endpoint } = optionsAt(service.port)
      const same = Effect.succeed(yield* DynamoDb.make({ table: "locks", options: { endpoint } }))
      assert.strictEqual(yield* tried(same), "granted")
      yield* withVariables({ AWS_REGION: "us-west-2" })
      replace("second")
      assert.strictEqual(yield* tried(same), "granted")
      assert.match(service.received.at(-1)!.headers.authorization!, /Credential=second\/\d+\/eu-west-1\//)
    }))

  it.live("an SDK that caches the file keeps the old keys, and the error reports that they worked before", () =>
    Effect.gen(function*() {
      const service = yield* bucket()
      const replace = yield* keysFor(service)
      const options = optionsAt(service.port, { ignoreCache: false })
      const locks = yield* S3.make({ bucket: "my-locks", options })
      assert.strictEqual(yield* tried(Effect.succeed(locks)), "granted")
      replace("second")
      const lock = Effect.provideService(
        Lock.guard(Effect.void, "new", { ...patient, outageBudget: 500 }),
        LockBackend,
        locks
      )
      assert.match((yield* Effect.flip(lock)).message, /have worked, but fail now: ExpiredToken/)
    }).pipe(quietly))

  it.live("the layer refuses new credentials that lead to the table of another account", () =>
    Effect.gen(function*() {
      const service = yield* dynamoTable()
      service.describe = (received) => ({ TableArn: `arn:aws:dynamodb:us-east-1:${keyOf(received)}:table/locks` })
      const replace = yield* keysFor(service)
      const same = Effect.succeed(yield* DynamoDb.make({ table: "locks", options: optionsAt(service.port) }))
      assert.strictEqual(yield* tried(same), "granted")
      replace("second")
      assert.match(yield* tried(same), /Misconfigured: the credentials were replaced by those of another account/)
    }))

  it.live("a container's agent that is down is an outage, and no source of credentials is Unauthorized", () =>
    Effect.gen(function*() {
      const { port } = yield* bucket()
      const made = S3.make({ bucket: "my-locks", options: optionsAt(port) })
      yield* only({})
      assert.match(yield* tried(made), /Unauthorized: the AWS SDK found no credentials/)
      let isUp = false
      const agent = yield* answering((response) => {
        const Expiration = new Date(Date.now() + 3_600_000).toISOString()
        const keys = { AccessKeyId: "a", SecretAccessKey: "made-up", Token: "made-up", Expiration }
        response.writeHead(isUp ? 200 : 503).end(JSON.stringify(keys))
      })
      yield* only({ AWS_CONTAINER_CREDENTIALS_FULL_URI: `http://127.0.0.1:${agent}/` })
      const same = Effect.succeed(yield* made)
      assert.match(yield* tried(same), /Unreachable: .* from the agent that AWS_CONTAINER_CREDENTIALS_FULL_URI names/)
      isUp = true
      assert.strictEqual(yield* tried(same), "granted")
    }))

  it.live("the handler's socket timeout also ends a request that STS never answers", () =>
    assertOutlastsSilentSts({ socketTimeout: 1000 }))

  it.live("the layer retries a role that can't be assumed for a moment", () =>
    Effect.gen(function*() {
      const service = yield* bucket()
      const errors: Array<string> = []
      const credentials = async () => {
        const name = errors.shift()
        if (name !== undefined) throw Object.assign(new Error(), { name, $metadata: { httpStatusCode: 400 } })
        return { accessKeyId: "a", secretAccessKey: "made-up", expiration: new Date(0) }
      }
      const same = Effect.succeed(
        yield* S3.make({ bucket: "my-locks", options: optionsAt(service.port, { credentials }) })
      )
      errors.push("InvalidIdentityTokenException")
      assert.match(yield* tried(same), /Unauthorized: InvalidIdentityToken/)
      assert.strictEqual(yield* tried(same), "granted")
      for (const name of ["InvalidIdentityTokenException", "IDPCommunicationErrorException"]) {
        errors.push(name, name, name)
        assert.strictEqual(yield* tried(same), "granted")
        assert.isEmpty(errors)
      }
    }))

  it.live("the layer calls the user's provider again, and distinguishes its outage from its refusal", () =>
    Effect.gen(function*() {
      const service = yield* bucket()
      let answer = "Server responded with status: 503"
      const credentials = async () => {
        if (answer.includes(" ")) throw Object.assign(new Error(answer), { name: "CredentialsProviderError" })
        return { accessKeyId: answer, secretAccessKey: "made-up" }
      }
      service.refuse = (received) => keyOf(received) === answer ? undefined : [403, "InvalidAccessKeyId"]
      const same = Effect.succeed(
        yield* S3.make({ bucket: "my-locks", options: optionsAt(service.port, { credentials }) })
      )
      assert.match(yield* tried(same), /Unreachable: the credentials could not be fetched/)
      answer = "Profile was not found"
      assert.match(yield* tried(same), /Unauthorized: (?!the credentials have worked)/)
      for (answer of ["first", "second"]) assert.strictEqual(yield* tried(same), "granted")
    }))
})

it.live("an unreachable Azure credential is an outage, and a missing one is Unauthorized", () =>
  Effect.gen(function*() {
    const failing = (name: string, message: string) => {
      const download = () => Promise.reject(Object.assign(new Error(message), { name }))
      const client = { url: "", getContainerClient: () => ({ getBlockBlobClient: () => ({ download }) }) }
      return tried(AzureBlob.make({ container: "locks", client: client as never }))
    }
    assert.match(yield* failing("AuthenticationRequiredError", "network_error: s3cr3t"), /Unreachable: the credentials/)
    assert.match(
      yield* failing("CredentialUnavailableError", "no variables"),
      /Unauthorized: (?!the credentials have worked)/
    )
    assert.match(
      yield* failing("AggregateAuthenticationError", "no variables; EHOSTUNREACH"),
      /Unauthorized: (?!the credentials have worked)/
    )
  }))

it.live("a silent Azure credential is an outage, and is asked again after its request was aborted", () =>
  Effect.gen(function*() {
    let requests = 0
    const getToken = (_: unknown, options?: { readonly abortSignal?: unknown }) =>
      new Promise<never>((_, reject) => {
        requests++
        const signal = options?.abortSignal as AbortSignal
        signal.addEventListener("abort", () => reject(signal.reason))
      })
    const client = new BlobServiceClient(`https://127.0.0.1:${yield* closedPort}/account`, { getToken })
    const locks = yield* AzureBlob.make({ container: "locks", client })
    const attempt = Effect.flip(locks.inspect({ key: "k", budget: Duration.millis(300) }))
    const outage = Effect.map(attempt, ({ reason }) => assert.isTrue(reason.isRetryable, reason.detail))
    yield* until("the credential is asked again", outage, () => requests > 1)
  }))
