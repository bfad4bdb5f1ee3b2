/** The etcd page's command keeps etcd's history from filling it, and the error of a full etcd says how to empty it. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { base64, sendToEtcd } from "../../../support/backends/etcdLocks.ts"
import { etcdServer } from "../../../support/servers/EtcdServer.ts"
import { until } from "../../../support/until.ts"
import { canLock, connect } from "./locks.ts"
import { blockWith, lacksAny, shellWith } from "./terminal.ts"

const flagsOfPage = (): ReadonlyArray<string> => blockWith("docs/backends/etcd.md", "etcd --auto-").split(" ").slice(1)

describe.skipIf(lacksAny("etcd", "etcdctl"))("etcd's history", () => {
  it.live("the server of the etcd page grants a lock", () =>
    Effect.gen(function*() {
      const { port } = yield* etcdServer(...flagsOfPage())
      assert.isTrue(yield* canLock(yield* connect(`etcd://127.0.0.1:${port}`)))
    }))

  it.live("the server of the etcd page forgets a lock's history once the retention has passed", () =>
    Effect.gen(function*() {
      const { port, url } = yield* etcdServer(...flagsOfPage().map((flag) => flag.replace("=1h", "=1s")))
      const locks = yield* connect(`etcd://127.0.0.1:${port}`)
      assert.isTrue(yield* canLock(locks))
      const readHistory = sendToEtcd(url, "kv/range", { key: base64("any"), revision: "2" })
      yield* until("a compaction", readHistory, (answer) => JSON.stringify(answer).includes("has been compacted"))
      assert.isTrue(yield* canLock(locks))
    }))

  it.live("after the steps in the error of a full etcd, it grants locks again", () =>
    Effect.gen(function*() {
      const { port, url } = yield* etcdServer("--quota-backend-bytes=1000000")
      const locks = yield* connect(`etcd://127.0.0.1:${port}`)
      // Large values stand in for the history of thousands of locks.
      const addHistory = sendToEtcd(url, "kv/put", { key: base64("filler"), value: base64("x".repeat(50_000)) })
      yield* until("a full etcd", addHistory, (answer) => JSON.stringify(answer).includes("space exceeded"))
      const message = String(yield* Effect.flip(canLock(locks)))
      assert.match(message, /Misconfigured: .*database space exceeded/)
      for (const flag of flagsOfPage()) assert.include(message, flag)

      const paste = shellWith("etcdctl", `--endpoints=${url}`, "--dial-timeout=1m", "--command-timeout=1m")
      const [showRevision = "", ...steps] = Array.from(message.matchAll(/"(etcdctl [^"]+)"/g), ([, step]) => step!)
      const [, revision = ""] = /"Revision" : (\d+)/.exec(yield* paste(showRevision)) ?? []
      for (const step of steps) yield* paste(step.replace("REVISION", revision))
      assert.isTrue(yield* canLock(locks))
    }))
})
