import { assert, describe, it } from "@effect/vitest"
import type { Call, History, Hold } from "../../../src/cli/drill/history.ts"
import { type Part, reader } from "../../../src/internal/common/contract/parts.ts"
import { checkHistory, nameOf } from "./checker.ts"

const of = (permits: number, limit: number): Part => ({ permits, limit })

const hold = (id: string, part: Part | null, grantedAt: number, deadline: number, more?: Partial<Hold>): Hold => ({
  id,
  worker: id,
  key: part === null ? "k" : nameOf("k", part),
  token: undefined,
  askedAt: grantedAt,
  grantedAt,
  deadline,
  ...more
})

const claim = ({ id, key, worker }: Hold, at: number, deadline: number): Call => ({
  kind: "read",
  key,
  hold: id,
  worker,
  token: undefined,
  at,
  deadline,
  receivedAt: at,
  accepted: true
})

const historyOf = (holds: ReadonlyArray<Hold>, more?: Partial<History>): History => ({
  holds,
  calls: [],
  counters: new Map(),
  kills: new Map(),
  clockChanges: [],
  dataLosses: [],
  ...more
})

const isWrong = (holds: ReadonlyArray<Hold>, more?: Partial<History>) =>
  checkHistory(historyOf(holds, more), ["P1"]).length > 0

describe("the checker of parts", () => {
  it("the checker reports holders that together exceed the smallest of their limits", () => {
    const together = (...parts: ReadonlyArray<Part | null>) =>
      !isWrong(parts.map((part, index) => hold(String(index), part, index, 100)))
    assert.isTrue(together(of(1, 3), of(2, 3)))
    assert.isFalse(together(of(2, 3), of(2, 3)))
    assert.isTrue(together(reader, reader, reader, reader))
    assert.isTrue(together(reader, of(2, 3)))
    assert.isFalse(together(reader, reader, of(2, 3)))
    assert.isFalse(together(of(1, 2), of(2, 10)))
    assert.isFalse(together(of(2, 10), of(1, 2)))
    assert.isFalse(together(reader, null))
    assert.isFalse(together(null, of(1, 3)))
    assert.isFalse(together(null, null))
  })

  it("the checker ends a hold at its deadline, its release, a kill, or a change of the clock", () => {
    const [first, writer] = [hold("a", reader, 0, 100), hold("b", null, 50, 150)]
    assert.isTrue(isWrong([first, writer]))
    assert.isFalse(isWrong([{ ...first, deadline: 50 }, writer]))
    assert.isFalse(isWrong([{ ...first, endedAt: 49 }, writer]))
    assert.isFalse(isWrong([first, writer], { kills: new Map([["a", 49]]) }))
    const clockChanges = [{ worker: "a", at: 20 }]
    assert.isFalse(isWrong([first, writer], { clockChanges, calls: [claim(first, 10, 100), claim(first, 30, 40)] }))
    assert.isTrue(isWrong([first, writer], { clockChanges, calls: [claim(first, 10, 100), claim(first, 30, 60)] }))
  })
})
