import { assert, describe, it } from "@effect/vitest"
import { type Fault, type Hit, type Note, outcomeOf } from "./checker.ts"
import type { Event } from "./messages.ts"

const tick = 6000
const note = (at: number, life: string, event: Event): Note => ({ ...event, at, life })
const begins = (at: number, life: string) => note(at, life, { tag: "begins", tick })
const done = (at: number, life: string) => note(at, life, { tag: "done", tick, trustedUntil: at + 900 })
const ended = (at: number, life: string) => note(at, life, { tag: "ended", tick })
const hit = (at: number, life: string, fault: Fault = "kill", until = Infinity): Hit => ({
  fault,
  tick,
  life,
  at,
  until
})

const wrong = (notes: ReadonlyArray<Note>, ...hits: ReadonlyArray<Hit>) => outcomeOf(tick, notes, hits).wrong

const finishedOnce = [begins(0, "a"), done(100, "a"), ended(101, "a")]

describe("the checker of ticks", () => {
  it("the checker accepts a tick that any one machine finishes", () => {
    assert.deepStrictEqual(wrong(finishedOnce), [])
    assert.deepStrictEqual(
      wrong([begins(0, "a"), begins(900, "b"), done(999, "b"), ended(1000, "b")], hit(50, "a")),
      []
    )
  })

  it("the checker reports a tick that no machine finishes, unless a machine logs it as missed", () => {
    const lost = [begins(0, "a"), note(9, "a", { tag: "done", tick: 2 * tick, trustedUntil: 900 })]
    assert.match(wrong(lost.slice(0, 1), hit(50, "a")).join(), /no machine finished it/)
    const logged = outcomeOf(
      tick,
      [...lost.slice(0, 1), note(3000, "b", { tag: "misses", tick, upTo: tick, why: "late" })],
      []
    )
    assert.deepStrictEqual([logged.wrong, logged.missed, logged.done], [[], ["b: late"], 0])
  })

  it("the checker accepts one log line for several ticks only if they were all due by then", () => {
    const late = [note(0, "a", { tag: "misses", tick, upTo: 2 * tick, why: "late" })]
    assert.deepStrictEqual([0, 1, 2, 3].map((n) => outcomeOf(n * tick, late, []).wrong.length), [1, 0, 0, 1])
  })

  it("the checker reports a run that begins after the end of another was recorded", () => {
    const late = [...finishedOnce, begins(102, "b")]
    assert.match(wrong(late).join(), /b begins after the record that the run of a has ended/)
    assert.match(wrong(late, hit(50, "b", "stop")).join(), /b begins after/)
    assert.match(wrong([...finishedOnce, begins(102, "a")]).join(), /a begins after/)
  })

  it("the checker accepts a second finish only if the first machine died or stalled before it recorded its end", () => {
    const twice = (begunAt: number) => [
      ...finishedOnce.slice(0, 2),
      begins(begunAt, "b"),
      done(begunAt + 100, "b"),
      ended(begunAt + 101, "b")
    ]
    assert.match(wrong(twice(500)).join(), /b finishes it again, and a was healthy/)
    assert.match(wrong(twice(500), hit(50, "b")).join(), /b finishes it again/)
    assert.match(wrong(twice(500), hit(20, "a", "stop", 80)).join(), /b finishes it again/)
    assert.deepStrictEqual(wrong(twice(500), hit(20, "a", "stop", 120)), [])
    assert.deepStrictEqual(wrong(twice(500), hit(101, "a")), [])
    assert.match(wrong(twice(500), hit(700, "a")).join(), /b finishes it again/)
    assert.deepStrictEqual(wrong(twice(1001)), [])
  })

  it("the checker orders runs by their start, not by the arrival of their messages", () => {
    const woken = [begins(200, "b"), done(300, "b"), ended(301, "b"), begins(0, "a"), done(400, "a")]
    assert.deepStrictEqual(wrong(woken, hit(10, "a", "stop")), [])
    assert.match(wrong(woken).join(), /b finishes it again/)
  })
})

describe("the checker of ticks, when all machines are replaced", () => {
  const period = 6000
  const replaced = (fault: Fault, until: number, from = tick): Hit => ({
    ...hit(50, fault === "down" ? "all" : "a", fault),
    replacement: { from, until, lives: ["x", "y"], period }
  })
  const calm = (life: string, wall: number) => note(60, life, { tag: "calm", wall })
  const there = [calm("x", tick + 900), calm("y", tick + 950)]
  const byNew = [begins(70, "x"), done(170, "x"), ended(171, "x")]

  for (const fault of ["deploy", "down"] as const) {
    it(`the checker requires exactly one new machine to run the tick (${fault})`, () => {
      assert.deepStrictEqual(wrong([...there, ...byNew], replaced(fault, tick + 800)), [])
      assert.match(wrong(there, replaced(fault, tick + 800)).join(), /no machine finished it/)
      assert.match(wrong([...there, ...byNew, begins(180, "y")], replaced(fault, tick + 800)).join(), /y begins after/)
    })

    it(`the checker excuses a lost tick if the new machines were not ready before the next tick (${fault})`, () => {
      assert.deepStrictEqual(wrong(there, replaced(fault, tick + period)), [])
      assert.deepStrictEqual(wrong([there[0]!, calm("y", tick + period)], replaced(fault, tick + 800)), [])
      assert.deepStrictEqual(wrong([there[0]!], replaced(fault, tick + 800)), [])
    })

    it(`the checker does not excuse ticks before the replacement or long after it (${fault})`, () => {
      assert.match(wrong([], replaced(fault, tick + 2 * period, tick + period)).join(), /no machine finished it/)
      assert.match(wrong([], replaced(fault, tick - period - 1, tick - 2 * period)).join(), /no machine finished it/)
    })
  }

  it("the checker reports a catch-up of a tick that is not the latest", () => {
    assert.match(wrong(byNew, replaced("down", tick + period + 1)).join(), /x catches up on it, though a later tick/)
    assert.deepStrictEqual(wrong(finishedOnce, replaced("down", tick + period + 1)), [])
  })
})
