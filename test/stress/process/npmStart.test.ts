/** `npm start`: three real runs, and the verdict on made-up records. */
import { assert, describe, it } from "@effect/vitest"
import { Effect } from "effect"
import { mkdirSync, readdirSync } from "node:fs"
import * as path from "node:path"
import { check, type Evidence, format } from "../../../examples/kill-and-pause/verdict.ts"
import type { Call, Hold } from "../../../src/cli/drill/history.ts"
import { temporaryFolder } from "../../../src/cli/drill/temporaryFolder.ts"
import { startWorker } from "../../../src/cli/drill/workerProcess.ts"

describe.concurrent("npm start", () => {
  it.live("with the lock, the demonstration reports that all guarantees held and exits with 0", () =>
    Effect.gen(function*() {
      const { code, output } = yield* start([], yield* temporaryFolder("test"))
      assert.strictEqual(code, 0, output)
      assert.match(output, /SIGKILL to bob; ann, cid, dee wait/)
      assert.match(output, /takes over [\d.]+ s later \(token [^)]+\): bob( is proven dead|'s lease has expired)/)
      assert.match(output, /dee +holds the lock with token …\d+: it has read the counter/)
      assert.match(output, /dee +renews its lease/)
      assert.match(output, /SIGSTOP to dee; ann, cid wait/)
      assert.match(output, /takes over [\d.]+ s later \(token [^)]+\): dee's lease has expired/)
      assert.match(output, /dee +is interrupted with LockLost\(Expired\)/)
      assert.match(output, /counter +rejects dee's stale write/)
      assert.match(output, /ok +no increment is lost/)
      assert.match(output, /ok +mutual exclusion +\d+ holds, 0 overlaps/)
      assert.match(output, /ok +stale writes are rejected +1 attempted, 1 rejected/)
      assert.match(output, /\nall guarantees held\n$/)
    }))

  it.live("without the lock, the demonstration reports lost increments and exits with 1, even if TMPDIR is too long for a socket", () =>
    Effect.gen(function*() {
      const long = path.join(yield* temporaryFolder("test"), "x".repeat(110))
      mkdirSync(long)
      const { code, output } = yield* start(["--without-lock"], long)
      assert.strictEqual(code, 1, output)
      assert.match(output, /accepts dee's stale write/)
      assert.match(output, /BROKEN +no increment is lost/)
      assert.match(output, /BROKEN +mutual exclusion/)
      assert.match(output, /BROKEN: \d+ of \d+ increments were lost; \d+ overlaps of two holders/)
    }))

  it.live("after SIGTERM, the demonstration leaves no processes or files", () =>
    Effect.gen(function*() {
      const folder = yield* temporaryFolder("test")
      const { code, output } = yield* start([], folder, "SIGSTOP to dee")
      const pids = [...output.matchAll(/starts, process (\d+)/g)].map(([, pid]) => Number(pid))
      assert.strictEqual(code, 130, output)
      assert.include(output, `files in ${folder}`)
      assert.strictEqual(pids.length, 4, output)
      assert.deepStrictEqual(pids.filter(isAlive), [], output)
      assert.deepStrictEqual(readdirSync(folder), [], output)
    }))
})

/** Runs the demonstration. It gets SIGTERM as soon as it prints `interruptAt`. */
const start = Effect.fn(function*(args: ReadonlyArray<string>, TMPDIR: string, interruptAt?: string) {
  const main = path.join(import.meta.dirname, "../../../examples/kill-and-pause/main.ts")
  let output = ""
  const demonstration = yield* startWorker([process.execPath, "--conditions=effect-lock-source", main, ...args], {
    env: { TMPDIR, NODE_COMPILE_CACHE: process.env["NODE_COMPILE_CACHE"] },
    stderr: (text) => output += text,
    onLine: (line) => {
      output += `${line}\n`
      if (interruptAt !== undefined && line.includes(interruptAt)) demonstration.signal("SIGTERM")
    }
  })
  yield* demonstration.ended
  return { code: demonstration.exit(), output }
})

const isAlive = (pid: number): boolean => {
  try {
    return process.kill(pid, 0)
  } catch {
    return false
  }
}

describe("the verdict", () => {
  const key = "counter"
  const hold = (worker: string, token: bigint | undefined, grantedAt: number, endedAt?: number): Hold => ({
    id: `${worker} ${token}`,
    key,
    worker,
    token,
    askedAt: grantedAt,
    grantedAt,
    deadline: 1000,
    ...(endedAt === undefined ? {} : { endedAt })
  })
  const write = (worker: string, token: bigint): Call => ({
    kind: "write",
    key,
    hold: `${worker} ${token}`,
    worker,
    token,
    at: 0,
    deadline: 0,
    receivedAt: 0,
    accepted: true
  })
  const counterAt = (value: number) => ({ counters: new Map([[key, { value, written: 4 }]]) })

  // bob writes once and is killed in his second hold; cid is paused in a hold; ann follows both.
  const untilKill = [hold("bob", 1n, 0, 10), hold("bob", 2n, 10)]
  const paused: Hold = { ...hold("cid", 5n, 50, 900), deadline: 100, lost: "Expired" }
  const others = [...untilKill, hold("ann", 3n, 20, 30), hold("cid", 4n, 30, 40), hold("ann", 6n, 110, 120)]
  const writes = [write("bob", 1n), write("ann", 3n), write("cid", 4n), write("ann", 6n)]
  const late: Call = { ...write("cid", 5n), late: true, accepted: false }
  const inOrder: Evidence = {
    ...counterAt(4),
    calls: [...writes, late],
    holds: [...others, paused],
    acknowledged: new Map([["ann", 2], ["bob", 1], ["cid", 1]]),
    kills: new Map([["bob", 20]]),
    clockChanges: [],
    dataLosses: []
  }
  const brokenOf = (evidence: Evidence) => check(evidence).flatMap(({ broken }) => broken)

  it("the verdict accepts a valid record, in which a kill and an expired lease each end a hold", () => {
    assert.deepStrictEqual(brokenOf(inOrder), [])
    assert.match(format(check(inOrder)), /\nall guarantees held$/)
  })

  const cases: ReadonlyArray<readonly [claim: string, evidence: Partial<Evidence>, broken: RegExp]> = [
    ["a lost increment", counterAt(3), /^1 of 4 increments were lost$/],
    ["an increment that nobody made", counterAt(5), /^the counter shows 1 increments that nobody made$/],
    ["an acknowledged write that was not accepted", { acknowledged: new Map([["ann", 3]]) }, /^ann counted 3 .* 2$/],
    ["an accepted write that was not acknowledged", { acknowledged: new Map([["cid", 0]]) }, /^cid counted 0 .* 1$/],
    ["a run in which nothing was written", { calls: [] }, /^nothing was written$/],
    ["an overlap of two holders", { holds: [hold("ann", 1n, 0, 10), hold("bob", 2n, 9, 20)] }, /^1 overlaps/],
    ["overlaps inside a longer hold", { holds: [...others, hold("dee", 2n, 25, 115)] }, /^3 overlaps/],
    ["a grant before the holder was killed", { kills: new Map([["bob", 21]]) }, /^1 overlaps/],
    ["a grant before a renewed lease ended", { holds: [...others, { ...paused, deadline: 111 }] }, /^1 overlaps/],
    ["a token that repeats", { holds: [hold("ann", 2n, 0, 10), hold("bob", 2n, 10, 20)] }, /2 was granted after 2$/],
    ["a token that falls", { holds: [hold("bob", 1n, 10, 20), hold("ann", 2n, 0, 10)] }, /1 was granted after 2$/],
    ["a hold without a token", { holds: [paused, hold("bob", undefined, 10, 20)] }, /^1 of 2 holds had no fencing/],
    ["a lock without tokens", { holds: [hold("ann", undefined, 0, 10)] }, /^1 of 1 holds had no fencing token$/],
    ["an accepted stale write", { calls: [{ ...late, accepted: true }] }, /^1 of 1 stale writes were accepted$/],
    ["an old token that no worker called late", { calls: [...writes, write("bob", 2n)] }, /2 .* after one with 6$/],
    ["a run without a stale write", { calls: writes }, /^no stale write was attempted$/],
    ["a kill of a worker that held nothing", { kills: new Map([["ann", 45]]) }, /^nobody was killed while holding/],
    ["a killed holder without a successor", { holds: untilKill }, /^nobody took over from bob$/],
    [
      "a paused holder that did not notice its loss",
      { holds: [{ ...paused, lost: undefined }] },
      /^cid was paused and not notified/
    ]
  ]
  for (const [claim, evidence, broken] of cases) {
    it(`the verdict reports ${claim}`, () => {
      const found = brokenOf({ ...inOrder, ...evidence })
      assert.isTrue(found.some((text) => broken.test(text)), JSON.stringify(found))
      assert.match(format(check({ ...inOrder, ...evidence })), /\nBROKEN: /)
    })
  }
})
