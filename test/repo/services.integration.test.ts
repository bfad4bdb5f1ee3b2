/**
 * The Fastify example and the `HttpApi` service of docs/http.md, each as two processes on one Redis. One process is
 * patient, and the other waits briefly.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Fiber, Layer, Option } from "effect"
import { Lock, type LockBackend } from "effect-lock"
import * as RedisLock from "effect-lock/layers/Redis"
import { execFileSync } from "node:child_process"
import { existsSync, readFileSync, rmSync } from "node:fs"
import { open } from "node:fs/promises"
import { Agent, type IncomingMessage, request as httpRequest } from "node:http"
import { connect } from "node:net"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { temporaryFolder } from "../../src/cli/drill/temporaryFolder.ts"
import { read } from "../support/pages/pages.ts"
import { redisServer, sendCommand } from "../support/servers/RedisServer.ts"
import { isInstalled } from "../support/servers/ServerProcess.ts"
import { until } from "../support/until.ts"
import { startHttpExample } from "./httpExample.ts"

const service = (file: string, env: Readonly<Record<string, string>>) =>
  Effect.gen(function*() {
    const { logs, stop, url } = yield* startHttpExample(path.join(import.meta.dirname, "../..", file), env)

    /** Deposits 1, and gives the status. An interruption hangs up. */
    const deposit = (account: number) =>
      Effect.promise(async (signal) => {
        const response = await fetch(`${url}/accounts/${account}/deposits`, {
          method: "POST",
          headers: { "content-type": "application/json" },
          body: JSON.stringify({ amount: 1 }),
          signal
        })
        // So no answer shows a host, a pid or an owner id.
        assert.match(await response.text(), response.ok ? /^\d+$/ : /^(|\{"_tag":"[A-Za-z]+"\})$/)
        for (const name of response.headers.keys()) {
          assert.match(name, /^(content-.*|transfer-encoding|date|connection|keep-alive)$/)
        }
        return response.status
      })
    const get = (route: string) =>
      Effect.promise(async () => {
        const response = await fetch(url + route)
        return { status: response.status, text: await response.text() }
      })
    return { deposit, get, logs, stop, url }
  })

const bank = (file: string) =>
  Effect.gen(function*() {
    // A kill of this server loses no write, so the services need not wait for the restart guard.
    const redis = yield* redisServer("--appendonly", "yes", "--appendfsync", "no")
    const folder = yield* temporaryFolder("accounts", tmpdir())
    const start = (WAIT_MILLIS: string) => service(file, { REDIS_URL: redis.url, ACCOUNTS: folder, WAIT_MILLIS })
    const [patient, hasty] = yield* Effect.all([start("600000"), start("200")], { concurrency: 2 })
    const fileOf = (account: number) => path.join(folder, `account-${account}`)
    const balanceOf = (account: number) =>
      existsSync(fileOf(account)) ? Number(readFileSync(fileOf(account), "utf8")) : 0
    const locks = yield* Layer.build(RedisLock.layer({ url: redis.url }))
    const waiting = (account: number, count: number) =>
      until(`${count} waiters`, Lock.status(`account/${account}`), ({ waiting }) => Option.contains(waiting, count))
    return { redis, patient, hasty, fileOf, balanceOf, locks, waiting }
  })

for (const file of ["examples/fastify/main.ts", "test/repo/httpApiService.ts"]) {
  describe.skipIf(!isInstalled("redis-server"))(file, () => {
    const test = (
      title: string,
      body: (started: Effect.Success<ReturnType<typeof bank>>) => Effect.Effect<void, unknown, LockBackend>
    ) => it.live(title, () => Effect.flatMap(bank(file), (started) => Effect.provide(body(started), started.locks)))

    test("concurrent deposits lose nothing, and both processes end at SIGTERM", ({ balanceOf, hasty, patient }) =>
      Effect.gen(function*() {
        const deposits = [patient, hasty].flatMap(({ deposit }) =>
          Array.from(
            { length: 60 },
            (_, index) =>
              until("the deposit is accepted", deposit(index % 3), (status) => ![409, 503].includes(status), {
                pause: "10 millis",
                within: "10 minutes"
              })
          )
        )
        assert.deepStrictEqual(new Set(yield* Effect.all(deposits, { concurrency: "unbounded" })), new Set([200]))
        assert.deepStrictEqual([0, 1, 2].map(balanceOf), [40, 40, 40])
        for (const { stop } of [patient, hasty]) assert.oneOf(yield* stop("SIGTERM"), [0, 130])
      }))

    test("a taken lock gives 409, and a frozen or stopped server 503", ({ balanceOf, hasty, redis }) =>
      Effect.gen(function*() {
        // A busy machine can make the server seem down.
        const answered = (account: number) =>
          until("the service reaches Redis", hasty.deposit(account), (status) => status !== 503)
        assert.strictEqual(yield* Lock.guard(answered(1), "account/1"), 409)
        yield* redis.signal("SIGSTOP")
        assert.strictEqual(yield* Effect.ensuring(hasty.deposit(2), redis.signal("SIGCONT")), 503)
        yield* redis.kill
        assert.strictEqual(yield* hasty.deposit(3), 503)
        yield* redis.start
        assert.strictEqual(yield* answered(4), 200)
        assert.deepStrictEqual([1, 2, 3, 4].map(balanceOf), [0, 0, 0, 1])
      }))

    test("a client that hangs up frees its place", ({ balanceOf, patient, waiting }) =>
      Effect.gen(function*() {
        yield* Effect.gen(function*() {
          const request = yield* Effect.forkChild(patient.deposit(1))
          yield* waiting(1, 1)
          yield* Fiber.interrupt(request)
          yield* waiting(1, 0)
        }).pipe(Lock.guard("account/1"))
        assert.strictEqual(yield* patient.deposit(1), 200)
        assert.strictEqual(balanceOf(1), 1)
      }))

    test("a lost lock stops the work, and gives 500", ({ balanceOf, fileOf, patient, redis }) =>
      Effect.gen(function*() {
        // The work reads its balance from a pipe, so it stands still until the test closes that.
        execFileSync("mkfifo", [fileOf(1)])
        const request = yield* Effect.forkChild(patient.deposit(1))
        const pipe = yield* Effect.promise(() => open(fileOf(1), "w"))
        rmSync(fileOf(1))
        yield* sendCommand(redis.port, "FLUSHALL")
        yield* patient.logs(/was lost/)
        yield* Effect.promise(() => pipe.close())
        assert.strictEqual(yield* Fiber.join(request), 500)
        assert.strictEqual(balanceOf(1), 0)
      }))
  })
}

it.live.skipIf(!isInstalled("redis-server"))(
  "the Fastify example reports lost work and an outage to its monitors",
  () =>
    Effect.gen(function*() {
      const [redis, ACCOUNTS] = [yield* redisServer(), yield* temporaryFolder("accounts", tmpdir())]
      const env = { REDIS_URL: redis.url, ACCOUNTS, WAIT_MILLIS: "600000" }
      const { deposit, get, logs } = yield* service("examples/fastify/main.ts", env)
      const assertProbe = (status: number) =>
        Effect.map(get("/live"), (response) => assert.deepStrictEqual(response, { status, text: "" }))
      yield* assertProbe(200)

      // The work reads its balance from a pipe, so it outlives its lock until the test closes that.
      const file = path.join(ACCOUNTS, "account-1")
      execFileSync("mkfifo", [file])
      const request = yield* Effect.forkChild(deposit(1))
      const pipe = yield* Effect.promise(() => open(file, "w"))
      yield* sendCommand(redis.port, "FLUSHALL")
      yield* logs(/was lost/)
      yield* assertProbe(503)
      yield* Effect.promise(() => pipe.close())
      yield* Fiber.join(request)
      yield* assertProbe(200)

      yield* redis.kill
      yield* Effect.forkChild(Effect.forever(deposit(2)))
      yield* Effect.raceFirst(logs(/callers are waiting/), Effect.forever(Effect.delay(assertProbe(200), "50 millis")))
      yield* assertProbe(200)

      // The example has no job, so it lacks the series of the alerts for jobs.
      const alerted = read("docs/operations.md").match(/effect_lock_(?!job_)\w+(?=[[{])/g)!
      const { text } = yield* get("/metrics")
      assert.includeMembers(text.match(/^\w+/gm)!, [...alerted, "process_cpu_seconds_total"])
      assert.match(text, /^effect_lock_lost_total\{.*effect_lock_backend="redis".*\} 1$/m)
      for (const line of text.split("\n")) assert.match(line, /^(|# .+|\w+(\{.*\})? \S+)$/)
    })
)

const isListening = (url: string) =>
  Effect.callback<boolean>((resume) => {
    const socket = connect(Number(new URL(url).port), "127.0.0.1")
    socket.once("connect", () => resume(Effect.as(Effect.sync(() => socket.destroy()), true)))
    socket.once("error", () => resume(Effect.succeed(false)))
  })

it.live.skipIf(!isInstalled("redis-server"))(
  "at SIGTERM, the Fastify example answers a request on a kept-alive connection, ends that connection, and exits",
  () =>
    Effect.gen(function*() {
      const [redis, ACCOUNTS] = [yield* redisServer(), yield* temporaryFolder("accounts", tmpdir())]
      const { stop, url } = yield* service("examples/fastify/main.ts", {
        REDIS_URL: redis.url,
        ACCOUNTS,
        WAIT_MILLIS: "600000"
      })
      // Like a load balancer, and unlike `fetch`, this client never closes an idle connection.
      const agent = yield* Effect.acquireRelease(
        Effect.sync(() => new Agent({ keepAlive: true })),
        (opened) => Effect.sync(() => opened.destroy())
      )
      const deposit = Effect.callback<IncomingMessage, Error>((resume) => {
        httpRequest(`${url}/accounts/1/deposits`, {
          agent,
          method: "POST",
          headers: { "content-type": "application/json" }
        })
          .once("response", (response) => resume(Effect.succeed(response.resume())))
          .once("error", (error) => resume(Effect.fail(error)))
          .end(JSON.stringify({ amount: 1 }))
      })

      // The test holds the account's lock, so that the request is still in progress when the shutdown begins.
      const { exit, response } = yield* Lock.scoped(Effect.gen(function*() {
        yield* Lock.withLock("account/1")
        const response = yield* Effect.forkDetach(deposit)
        yield* until("the request waits", Lock.status("account/1"), ({ waiting }) => Option.contains(waiting, 1))
        const exit = yield* Effect.forkDetach(stop("SIGTERM"))
        yield* until("the service has stopped listening", Effect.map(isListening(url), (is) => !is))
        return { exit, response }
      })).pipe(Effect.provide(RedisLock.layer({ url: redis.url })))

      const { headers, statusCode } = yield* Fiber.join(response)
      assert.deepStrictEqual([statusCode, headers.connection], [200, "close"])
      assert.strictEqual(yield* Fiber.join(exit), 0)
    })
)
