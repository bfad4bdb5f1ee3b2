/** Redis and Redlock on servers of limited capacity and on slow links, in virtual time. */
import { assert, describe, it } from "@effect/vitest"
import { type Call, simulate, type Traffic } from "./traffic.ts"

/** The locks that a server can grant and release in a second. */
const rate = 50

type Point = readonly [backend: Traffic["backend"], distance: number, operationTimeout: number, wait: number]

const trafficAt = ([backend, distance, operationTimeout, wait]: Point) => ({
  backend,
  distance,
  capacity: 2 * rate,
  options: { operationTimeout, wait }
})

const titleOf = ([backend, distance, operationTimeout, wait]: Point) =>
  `${backend} at ${distance} ms, with an operationTimeout of ${operationTimeout} ms and a wait of ${wait} ms`

const unserved = (calls: ReadonlyArray<Call>) => calls.filter(({ servedAt }) => servedAt === Infinity)

const points: ReadonlyArray<Point> = [
  ["Redis", 0, 5000, 2000],
  ["Redis", 0, 1000, 0],
  ["Redis", 100, 5000, 0],
  ["Redis", 150, 500, 2000],
  ["Redis", 300, 5000, 2000],
  ["Redis", 300, 1000, 2000],
  ["Redlock", 0, 5000, 2000],
  ["Redlock", 20, 2500, 2000],
  ["Redlock", 100, 5000, 0],
  ["Redlock", 300, 5000, 2000]
]

describe("15 seconds after a burst of three times the capacity, every call is served at once", () => {
  const recovers = async (traffic: Omit<Traffic, "phases">) => {
    const { calls, isLockKept } = await simulate({ ...traffic, phases: [[1, rate / 2], [6, 3 * rate], [20, rate / 2]] })
    const later = calls.filter(({ at }) => at > 22_000)
    assert.isNotEmpty(later)
    assert.isEmpty(later.filter(({ at, servedAt }) => servedAt - at > traffic.distance + 500))
    assert.isTrue(isLockKept)
  }
  for (const point of points) it(titleOf(point), () => recovers(trafficAt(point)))

  it("Redis, in a process that resends a slow attempt", () =>
    recovers({ ...trafficAt(["Redis", 0, 5000, 2000]), isSubscribed: true }))
})

describe("a burst of five times the capacity for one second costs no call", () => {
  it.each(["Redis", "Redlock"] as const)("%s", async (backend) => {
    const phases = [[1, rate / 2], [1, 5 * rate], [8, rate / 2]] as const
    assert.isEmpty(unserved((await simulate({ ...trafficAt([backend, 0, 5000, 0]), phases })).calls))
  })
})

describe("under a lasting overload, the server's capacity is served, soon after each caller's wait", () => {
  const servesCapacity = async (traffic: Omit<Traffic, "phases">, wait: number) => {
    const { calls, isLockKept } = await simulate({ ...traffic, phases: [[35, traffic.capacity]] })
    const served = calls.filter(({ servedAt }) => servedAt > 25_000 && servedAt <= 35_000)
    assert.isAbove(served.length / 10, 0.85 * traffic.capacity / 2)
    assert.isEmpty(served.filter(({ at, servedAt }) => servedAt - at > wait + 3000))
    assert.isTrue(isLockKept)
  }
  for (const point of points) it(titleOf(point), () => servesCapacity(trafficAt(point), point[3]))

  it.each(["Redis", "Redlock"] as const)(
    "%s, to callers that wait forever",
    (backend) => servesCapacity(trafficAt([backend, 0, 5000, Infinity]), Infinity)
  )

  it.each(["Redis", "Redlock"] as const)(
    "%s, to four processes",
    (backend) => servesCapacity({ ...trafficAt([backend, 20, 5000, 2000]), capacity: 4 * rate, processes: 4 }, 2000)
  )
})

describe("a healthy server on a slow link", () => {
  const links: ReadonlyArray<readonly [Point, jitter: number]> = [
    [["Redis", 300, 5000, 0], 0],
    [["Redis", 300, 1000, 0], 100],
    [["Redis", 20, 1000, 2000], 280],
    [["Redis", 100, 5000, 2000], 700],
    [["Redis", 50, 5000, 0], 1200],
    [["Redis", 1400, 5000, 2000], 0],
    [["Redlock", 300, 5000, 0], 0],
    [["Redlock", 20, 2500, 2000], 280],
    [["Redlock", 100, 5000, 2000], 700]
  ]
  for (const [point, jitter] of links) {
    const traffic = { ...trafficAt(point), jitter, capacity: 100_000 }
    const title = `${titleOf(point)}, and up to ${jitter} ms of jitter`

    it(`loses no call: ${title}`, async () => {
      assert.isEmpty(unserved((await simulate({ ...traffic, phases: [[12, 2 * rate]] })).calls))
    })

    it(`loses at most 3 % of the calls after a pause, and none that wait: ${title}`, async () => {
      const { calls } = await simulate({ ...traffic, pause: [1000, 7000], phases: [[22, rate]] })
      // For the process, the pause ends when the server's replies arrive.
      const later = calls.filter(({ at }) => at > 7000 + traffic.distance + jitter)
      assert.isAtMost(unserved(later).length, traffic.options.wait > 0 ? 0 : 0.03 * later.length)
    })
  }

  it.each(["Redis", "Redlock"] as const)("%s serves 1,000 simultaneous calls in one round trip", async (backend) => {
    const traffic = { ...trafficAt([backend, 300, 5000, 0]), capacity: 100_000 }
    const { calls } = await simulate({ ...traffic, phases: [[0.001, 1_000_000]] })
    assert.isEmpty(calls.filter(({ servedAt }) => servedAt > 400))
  })
})
