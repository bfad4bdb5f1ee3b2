import { assert, describe, it } from "@effect/vitest"
import { type Fault, type Hit, type Note, outcomeOf } from "./judge.ts"
import type { Event } from "./messages.ts"

const tick = 6000
const note = (at: number, life: string, event: Event): Note => ({ ...event, at, life })
const begins = (at: number, life: string) => note(at, life, { tag: "begins", tick })
const done = (at: number, life: string) => note(at, life, { tag: "done", tick, trustedUntil: at + 900 })
const ended = (at: number, life: string) => note(at, life, { tag: "ended", tick })
const hit = (at: number, life: string, fault: Fault = "kill", until = Infinity): Hit => ({
  ...{ fault, tick, life, at, until }
})

const wrong = (notes: ReadonlyArray<Note>, ...hits: ReadonlyArray<Hit>) => outcomeOf(tick, notes, hits).wrong

const well = [begins(0, "a"), done(100, "a"), ended(101, "a")]

describe("a tick", () => {
  it("is well if it is done once, by whomever", () => {
    assert.deepStrictEqual(wrong(well), [])
    assert.deepStrictEqual(
      wrong([begins(0, "a"), begins(900, "b"), done(999, "b"), ended(1000, "b")], hit(50, "a")),
      []
    )
  })

  it("is lost if nobody does it, unless somebody tells so", () => {
    const lost = [begins(0, "a"), note(9, "a", { tag: "done", tick: 2 * tick, trustedUntil: 900 })]
    assert.match(wrong(lost.slice(0, 1), hit(50, "a")).join(), /nobody has done it/)
    const told = outcomeOf(tick, [...lost.slice(0, 1), note(3000, "b", { tag: "misses", tick, why: "late" })], [])
    assert.deepStrictEqual([told.wrong, told.missed, told.done], [[], ["b: late"], 0])
  })

  it("is not begun again after the record, whoever was hit", () => {
    const late = [...well, begins(102, "b")]
    assert.match(wrong(late).join(), /b begins after the record that the run of a has ended/)
    assert.match(wrong(late, hit(50, "b", "stop")).join(), /b begins after/)
    assert.match(wrong([...well, begins(102, "a")]).join(), /a begins after/)
  })

  it("is done twice only if the first machine was hit before the record, or stood still", () => {
    const twice = (begunAt: number) => [
      ...well.slice(0, 2),
      ...[begins(begunAt, "b"), done(begunAt + 100, "b"), ended(begunAt + 101, "b")]
    ]
    assert.match(wrong(twice(500)).join(), /b does it again, and a was well/)
    assert.match(wrong(twice(500), hit(50, "b")).join(), /b does it again/)
    assert.match(wrong(twice(500), hit(20, "a", "stop", 80)).join(), /b does it again/)
    assert.deepStrictEqual(wrong(twice(500), hit(20, "a", "stop", 120)), [])
    assert.deepStrictEqual(wrong(twice(500), hit(101, "a")), [])
    assert.match(wrong(twice(500), hit(700, "a")).join(), /b does it again/)
    assert.deepStrictEqual(wrong(twice(1001)), [])
  })

  it("is judged by when its runs began, not by when they were heard of", () => {
    const woken = [begins(200, "b"), done(300, "b"), ended(301, "b"), begins(0, "a"), done(400, "a")]
    assert.deepStrictEqual(wrong(woken, hit(10, "a", "stop")), [])
    assert.match(wrong(woken).join(), /b does it again/)
  })
})

describe("a tick at which all machines are replaced", () => {
  const period = 6000
  const replaced = (fault: Fault, until: number, from = tick): Hit => ({
    ...hit(50, fault === "down" ? "all" : "a", fault),
    replacement: { from, until, lives: ["x", "y"], period }
  })
  const calm = (life: string, wall: number) => note(60, life, { tag: "calm", wall })
  const there = [calm("x", tick + 900), calm("y", tick + 950)]
  const byNew = [begins(70, "x"), done(170, "x"), ended(171, "x")]

  for (const fault of ["deploy", "down"] as const) {
    it(`is done by a new one (${fault})`, () => {
      assert.deepStrictEqual(wrong([...there, ...byNew], replaced(fault, tick + 800)), [])
      assert.match(wrong(there, replaced(fault, tick + 800)).join(), /nobody has done it/)
      assert.match(wrong([...there, ...byNew, begins(180, "y")], replaced(fault, tick + 800)).join(), /y begins after/)
    })

    it(`may be lost if the new ones were not there before the next tick (${fault})`, () => {
      assert.deepStrictEqual(wrong(there, replaced(fault, tick + period)), [])
      assert.deepStrictEqual(wrong([there[0]!, calm("y", tick + period)], replaced(fault, tick + 800)), [])
      assert.deepStrictEqual(wrong([there[0]!], replaced(fault, tick + 800)), [])
    })

    it(`excuses no tick before it, and none long after it (${fault})`, () => {
      assert.match(wrong([], replaced(fault, tick + 2 * period, tick + period)).join(), /nobody has done it/)
      assert.match(wrong([], replaced(fault, tick - period - 1, tick - 2 * period)).join(), /nobody has done it/)
    })
  }

  it("is not caught up if a later one has come", () => {
    assert.match(wrong(byNew, replaced("down", tick + period + 1)).join(), /x catches up on it, though a later tick/)
    assert.deepStrictEqual(wrong(well, replaced("down", tick + period + 1)), [])
  })
})
