import { assert, it } from "@effect/vitest"
import { blocksOf, complaintsAbout } from "../../support/pages/CodeBlock.ts"
import { read } from "../../support/pages/pages.ts"

const handlers = [
  `Lock.guard(work, "k")`,
  `Lock.guardIfAvailable(work, "k")`,
  `Effect.scoped(Effect.andThen(withLock("k"), work))`,
  ...["acquire", "extend", "release"].map((name) => `Effect.andThen(PersistentLock.${name}("k", options), work)`)
]

it("toHttp of docs/http.md compiles in handlers that have their own error, and only some lock errors", async () => {
  const service = blocksOf("docs/http.md", read("docs/http.md"))[0]!
  const code = `${service.code}
    import { type LockBackend, PersistentLock, withLock } from "effect-lock"
    type Errors = HttpApiError.NotFound | HttpApiError.Conflict | HttpApiError.ServiceUnavailable
    declare const work: Effect.Effect<void, HttpApiError.NotFound>
    declare const options: PersistentLock.AcquireOptions
    export const handlers: Array<Effect.Effect<unknown, Errors, LockBackend>> = [
      ${handlers.map((handler) => `${handler}.pipe(Effect.catchIf(isLockError, toHttp))`).join(",\n")}
    ]`
  assert.deepStrictEqual(await complaintsAbout([{ ...service, code }], () => false), [])
})
