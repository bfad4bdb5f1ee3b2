/** Hosted servers refuse for reasons of their own. The error gives the cause, and advice that works with a URL. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { Lock, LockBackend, LockDefaults } from "effect-lock"
import * as DynamoDb from "effect-lock/layers/DynamoDb"
import * as S3 from "effect-lock/layers/S3"
import { answering, backendAt, table, tried } from "../support/backends/storeLocks.ts"
import { server } from "../support/servers/connectionFailures.ts"
import { redisServer } from "../support/servers/RedisServer.ts"
import { handshakeReply, respServer } from "../support/servers/respServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { until } from "../support/until.ts"

/** The error of one request, which the core does not retry. */
const errorOf = (backend: LockBackend["Service"], operationTimeout = 60_000) =>
  Lock.inspect("k").pipe(
    Effect.provideService(LockBackend, backend),
    Effect.provideService(LockDefaults, { ttl: "5 minutes", operationTimeout, outageBudget: 0 }),
    Effect.match({ onSuccess: () => "no error", onFailure: ({ message }) => message })
  )

describe("Redis", () => {
  const refusals = [
    [/./, "max concurrent connections exceeded", /Throttled: .*as many connections as its plan allows$/],
    [/./, "max daily request limit exceeded. Limit: 10000", /: "max daily request limit exceeded"$/],
    [/^(info|eval)/i, "This database has been suspended", /: "This database has been suspended"$/],
    [/^(hello|auth)/i, "we do not know swordfish", /lock protocol$/]
  ] as const
  for (const [commands, text, expected] of refusals) {
    it.live(`answers ${commands} with "${text}"`, () =>
      Effect.gen(function*() {
        const { port } = yield* respServer((words) =>
          commands.test(words[0]!) ? `-ERR ${text}\r\n` : handshakeReply(words)
        )
        assert.match(yield* errorOf(yield* backendAt(`redis://:swordfish@127.0.0.1:${port}`)), expected)
      }))
  }

  it.live.skipIf(!isInstalled("redis-server"))(
    "evicts, and the error's advice can be added to the URL",
    () =>
      Effect.gen(function*() {
        const { port } = yield* redisServer("--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru")
        const url = `redis://127.0.0.1:${port}`
        const advice = /in a URL: (\S+)\)/.exec(yield* tried(backendAt(url)))?.[1]
        assert.isDefined(advice)
        assert.strictEqual(yield* tried(backendAt(url + advice)), "granted")
      })
  )
})

describe("PostgreSQL", () => {
  const refusals = [
    ["XX000", "Tenant or user not found", /refused the login \(XX000\), because it knows no such user/],
    ["XX000", "(ENOTFOUND) tenant/user postgres.abc not found", /USER\.PROJECT/],
    ["XX000", "MaxClientsInSessionMode: max clients reached - in Session mode", /"max clients reached"$/],
    ["53000", "Your project has exceeded its quota.", /"Your project has exceeded its quota"$/],
    ["28000", "The endpoint has been disabled", /Unauthorized: .*"The endpoint has been disabled"/],
    ["42501", "permission denied for database \"d\"", /CONNECT on the database/],
    ["XX000", "wrong password swordfish", /"wrong password"$/]
  ] as const
  for (const [code, text, expected] of refusals) {
    it.live(`refuses the login with ${code} ${text}`, () =>
      Effect.gen(function*() {
        const message = Buffer.from(`E\0\0\0\0SFATAL\0C${code}\0M${text}\0\0`)
        message.writeUInt32BE(message.length - 1, 1)
        const { port } = yield* server((socket) => socket.once("data", () => socket.end(message)))
        const url = `postgres://u:swordfish@127.0.0.1:${port}/d?sslmode=disable`
        assert.match(yield* errorOf(yield* backendAt(url)), expected)
      }))
  }
})

describe("throttling that the AWS SDK is still retrying", () => {
  /** A client whose backoff outlasts every timeout. */
  const optionsFor = (port: number) => ({
    endpoint: `http://127.0.0.1:${port}`,
    region: "us-east-1",
    credentials: { accessKeyId: "a", secretAccessKey: "b" },
    retryStrategy: {
      acquireInitialRetryToken: async () => ({ getRetryCount: () => 0, getRetryDelay: () => 0 }),
      refreshRetryTokenForRetry: () => new Promise<never>(() => {}),
      recordSuccess: () => {}
    }
  })
  // On a busy machine, a request may time out before its first answer.
  const untilNamed = (backend: LockBackend["Service"], name: string) =>
    until(`an error names ${name}`, Effect.map(errorOf(backend, 600), (text) => text.includes(`Throttled: ${name}`)))

  for (const method of ["DescribeTable", "GetItem"]) {
    it.live(`is named for DynamoDB's ${method}`, () =>
      Effect.gen(function*() {
        const port = yield* answering((response, { headers }) =>
          String(headers["x-amz-target"]).endsWith(method)
            ? response.writeHead(400).end(JSON.stringify({ __type: "aws#ThrottlingException" }))
            : response.end(JSON.stringify({ Table: table }))
        )
        yield* untilNamed(yield* DynamoDb.make({ table: "locks", options: optionsFor(port) }), "ThrottlingException")
      }))
  }

  it.live("is named for S3", () =>
    Effect.gen(function*() {
      const port = yield* answering((response) => response.writeHead(503).end("<Error><Code>SlowDown</Code></Error>"))
      yield* untilNamed(yield* S3.make({ bucket: "locks", options: optionsFor(port) }), "SlowDown")
    }))
})
