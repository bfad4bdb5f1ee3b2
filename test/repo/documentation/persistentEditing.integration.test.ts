/** Runs the functions of the editing example in docs/persistent.md through the accidents that they must survive. */
import { assert, describe, expect, it } from "@effect/vitest"
import { Effect } from "effect"
import { inspect, type Locks } from "effect-lock/promises"
import type { Pool } from "pg"
import { blocksOf } from "../../support/pages/CodeBlock.ts"
import { importSample } from "../../support/pages/importSample.ts"
import { sectionOf } from "../../support/pages/pages.ts"
import { oncePerFile } from "../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../support/servers/PostgresServer.ts"
import { redisServer } from "../../support/servers/RedisServer.ts"
import { relayedUrl } from "../../support/servers/relay.ts"
import { isInstalled } from "../../support/servers/ServerProcess.ts"

interface Sample {
  readonly locks: Locks
  readonly db: Pool
  open(user: string, id: number): Promise<{ loadId: string; token: string; body: string }>
  takeOver: Sample["open"]
  save(user: string, id: number, token: string, body: string): Promise<boolean>
  heartbeat(user: string, id: number, loadId: string): Promise<unknown>
  close(user: string, id: number, loadId: string): Promise<boolean>
}

const functions = blocksOf("", sectionOf("docs/persistent.md", "An editing lock"))[0]!.code.split("\nconst ann =")[0]!

/** The obvious but wrong fence: `open` only reads, and `save` stores its token unless a greater one is there. */
const withoutClaim = functions
  .replace(/(?<=const claim = ).*/, () => `"SELECT body, $2::text, $3::text FROM demo_pages WHERE id = $1"`)
  .replace(
    /(?<=const write = ).*/,
    () => `"UPDATE demo_pages SET body = $4, fence = $2, editor = $3 WHERE id = $1 AND fence <= $2"`
  )

describe.skipIf(!hasPostgres || !isInstalled("redis-server"))("the editing example", () => {
  const postgres = oncePerFile(postgresServer())

  /** Two web servers that run `code` on a new page. Each has a relay in front of the database. */
  const webServers = Effect.fnUntraced(function*(code = functions) {
    const [{ port }, redis] = [yield* postgres, yield* redisServer()]
    const start = Effect.gen(function*() {
      const link = yield* relayedUrl(`postgres://postgres@127.0.0.1:${port}/postgres`)
      const env = JSON.stringify({ DATABASE_URL: link.url, REDIS_URL: redis.url })
      const sample = yield* importSample<Sample>(
        `const process = { env: ${env} }\n${code}\nexport { close, db, heartbeat, locks, open, save, takeOver }`
      )
      yield* Effect.addFinalizer(() =>
        Effect.promise(async () => {
          link.heal("arrives")
          await sample.db.query("DROP TABLE IF EXISTS demo_pages")
          await Promise.all([sample.locks.close(), sample.db.end()])
        })
      )
      return { ...sample, link }
    })
    return yield* Effect.all([start, start])
  })

  /** Ann's save reaches the database after Bob has taken over. Returns whether he overwrote a confirmed edit. */
  const losesAnEdit = (code: string) =>
    Effect.flatMap(webServers(code), ([first, second]) =>
      Effect.promise(async () => {
        const ann = await first.open("ann", 7)
        assert.isTrue(await first.save("ann", 7, ann.token, "early"))
        first.link.set({ withholdRequests: true })
        const lateSave = first.save("ann", 7, ann.token, "early, late")
        const bob = await second.takeOver("bob", 7)
        first.link.heal("arrives")
        const confirmed = await lateSave ? "early, late" : "early"
        assert.isTrue(await second.save("bob", 7, bob.token, `${bob.body}, Bob's`))
        return (await first.takeOver("ann", 7)).body !== `${confirmed}, Bob's`
      }))

  it.live("a takeover during a save loses no confirmed edit", () =>
    Effect.map(losesAnEdit(functions), (isLost) => assert.isFalse(isLost)))

  it.live("the same takeover loses an edit without the claim", () =>
    Effect.map(losesAnEdit(withoutClaim), (isLost) => assert.isTrue(isLost)))

  it.live("late requests from before a reload do not affect the new page", () =>
    Effect.flatMap(webServers(), ([first, second]) =>
      Effect.promise(async () => {
        const old = await first.open("ann", 7)
        const reloaded = await second.takeOver("ann", 7)
        assert.isFalse(await first.close("ann", 7, old.loadId))
        assert.isFalse(await first.save("ann", 7, old.token, "old"))
        await expect(first.heartbeat("ann", 7, old.loadId)).rejects.toMatchObject({ _tag: "LockLost" })
        await expect(first.open("bob", 7)).rejects.toMatchObject({ _tag: "LockContended" })
        await first.heartbeat("ann", 7, reloaded.loadId)
      })))

  it.live("a takeover opens a free page, and leaves an ordinary lock alone", () =>
    Effect.flatMap(webServers(), ([first, second]) =>
      Effect.promise(async () => {
        await first.locks.withLock(
          "page/7",
          () => expect(second.takeOver("bob", 7)).rejects.toMatchObject({ _tag: "LockContended" })
        )
        assert.strictEqual((await second.takeOver("bob", 7)).body, "Draft")
      })))

  it.live("an open that fails does not leave the page locked", () =>
    Effect.flatMap(webServers(), ([server]) =>
      Effect.promise(async () => {
        await expect(server.open("ann", 8)).rejects.toThrow("missing")
        assert.isEmpty(await inspect(server.locks, "page/8"))
        server.link.refuse()
        await expect(server.open("ann", 7)).rejects.toThrow()
        server.link.accept()
        assert.strictEqual((await server.open("bob", 7)).body, "Draft")
      })))

  it.live("a made-up token, or another user's, changes nothing", () =>
    Effect.flatMap(webServers(), ([server]) =>
      Effect.promise(async () => {
        const ann = await server.open("ann", 7)
        assert.isFalse(await server.save("ann", 7, String(2n ** 63n - 1n), "huge"))
        assert.isFalse(await server.save("bob", 7, ann.token, "borrowed"))
        assert.isFalse(await server.close("bob", 7, ann.loadId))
        assert.isTrue(await server.close("ann", 7, ann.loadId))
        assert.strictEqual((await server.open("bob", 7)).body, ann.body)
      })))
})
