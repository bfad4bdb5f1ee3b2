/** A kubeconfig's exec plugin that does not end, as when it waits for a login. */
import { assert, it } from "@effect/vitest"
import { Duration, Effect, Fiber, Logger } from "effect"
import { TestClock } from "effect/testing"
import { readFileSync, rmSync, writeFileSync } from "node:fs"
import * as Token from "../../../src/backends/kubernetes/bearerToken.ts"
import { kubeconfig } from "../../../src/backends/kubernetes/connection.ts"
import { folder } from "../../support/commandLine.ts"
import { inRealTime, until } from "../../support/until.ts"

const apiVersion = "client.authentication.k8s.io/v1"

/** A kubeconfig whose plugin prints the token `token-N` on its Nth start, but does not end between `hang` and `end`. */
const setUp = Effect.gen(function*() {
  const directory = yield* folder
  const file = (name: string) => `${directory}/${name}`
  const [path, command, starts, gate] = [file("config"), file("login"), file("starts"), file("gate")]
  const credential = JSON.stringify({ apiVersion, kind: "ExecCredential", status: { token: "token-%d" } })
  const script = `printf x >> '${starts}'\nwhile [ -e '${gate}' ]; do sleep 0.05; done\n`
    + `printf '${credential}' $(wc -c < '${starts}')\n`
  writeFileSync(command, `#!/bin/sh\n${script}`, { mode: 0o755 })
  writeFileSync(starts, "")
  const setUser = (user: object) =>
    writeFileSync(
      path,
      JSON.stringify({
        "current-context": "c",
        clusters: [{ name: "c", cluster: { server: "https://127.0.0.1:1" } }],
        users: [{ name: "u", user }],
        contexts: [{ name: "c", context: { cluster: "c", user: "u" } }]
      })
    )
  setUser({ exec: { apiVersion, command, args: ["--secret", "canary"], interactiveMode: "Never" } })
  const lines: Array<string> = []
  const logger = Logger.make(({ logLevel, message }) => void lines.push(`${logLevel}: ${message}`))
  return {
    path,
    setUser,
    lines,
    logged: Effect.provide(Logger.layer([logger])),
    starts: () => readFileSync(starts).length,
    hang: () => writeFileSync(gate, ""),
    end: () => rmSync(gate)
  }
})

const assertOneWarning = (lines: ReadonlyArray<string>) => {
  assert.lengthOf(lines, 1)
  assert.match(lines[0]!, /^Warn: the exec plugin ".*login" in the kubeconfig .* has not ended after 30 seconds/)
  assert.notInclude(lines[0], "canary")
}

const forever = Duration.days(1)

it.effect("a plugin that hangs at the start gets one warning, and its late token counts", () =>
  Effect.gen(function*() {
    const { end, hang, lines, logged, path, starts } = yield* setUp
    hang()
    const building = yield* Effect.forkChild(logged(kubeconfig({ path })))
    yield* until("the plugin starts", () => starts() > 0)
    yield* TestClock.adjust("29 seconds")
    assert.isEmpty(lines)
    yield* TestClock.adjust("1 hour")
    end()
    assert.strictEqual(yield* Token.current((yield* Fiber.join(building)).token, forever), "token-1")
    assertOneWarning(lines)
  }))

it.effect("a plugin that hangs on a refresh is not started again, and its late token counts", () =>
  Effect.gen(function*() {
    const { end, hang, lines, logged, path, starts } = yield* setUp
    const { token } = yield* kubeconfig({ path })
    const refused = yield* Token.current(token, forever)
    hang()
    const refresh = Effect.forkChild(logged(Token.refreshAfterRefusal(token, refused, forever)))
    let last = yield* refresh
    yield* until("the plugin starts again", () => starts() === 2)
    for (let round = 0; round < 4; round++) {
      yield* TestClock.adjust(Token.readTimeout)
      last = yield* refresh
      // Gives the refresh time to read the kubeconfig, so that it would start the plugin before the next round.
      yield* inRealTime(Effect.sleep(100))
    }
    end()
    assert.strictEqual((yield* Fiber.join(last))?.value, "token-2")
    assertOneWarning(lines)
  }))

it.effect("a hanging plugin is left behind once the kubeconfig no longer names it", () =>
  Effect.gen(function*() {
    const { hang, path, setUser, starts } = yield* setUp
    const { token } = yield* kubeconfig({ path })
    const refused = yield* Token.current(token, forever)
    hang()
    yield* Effect.forkChild(Token.refreshAfterRefusal(token, refused, forever))
    yield* until("the plugin starts again", () => starts() === 2)
    setUser({ token: "fixed" })
    yield* TestClock.adjust(Token.readTimeout)
    assert.strictEqual((yield* Token.refreshAfterRefusal(token, refused, forever))?.value, "fixed")
  }))

it.effect("a layer that is interrupted while its plugin hangs closes, and logs nothing later", () =>
  Effect.gen(function*() {
    const { hang, lines, logged, path, starts } = yield* setUp
    hang()
    const building = yield* Effect.forkChild(logged(Effect.scoped(kubeconfig({ path }))))
    yield* until("the plugin starts", () => starts() > 0)
    yield* Fiber.interrupt(building)
    yield* TestClock.adjust("1 hour")
    assert.isEmpty(lines)
  }))
