/** The programs that `uses.ts` and `doubles.ts` generate stop compiling when the API changes incompatibly. */
import { assert, beforeAll, describe, it } from "@effect/vitest"
import { complaintsAbout } from "../support/pages/CodeBlock.ts"
import { doublesOf } from "./doubles.ts"
import { namespaceUsesOf, usesOf } from "./uses.ts"

const api = `effect-lock

LockOptions
  interface LockOptions {
    readonly ttl?: Duration.Input | undefined
    readonly lifetime?: Duration.Input | undefined
    readonly maxWaiters?: number | "all" | undefined
  }

unlock
  const unlock: (key: string) => void

withLock
  const withLock: (key: string | number) => Effect.Effect<Lease>
`

const implemented = `effect-lock

Held
  interface Held {
    readonly _tag: "Held"
    readonly holders: ReadonlyArray<Holder>
    readonly retryAfter: Option.Option<Duration.Duration>
  }

Renewed
  interface Renewed {
    readonly _tag: "Renewed"
    readonly handle: string
  }
`

const asyncApi = `effect-lock/promises

Locks
  interface Locks extends AsyncDisposable {
    withLock(key: string, work: () => void): Promise<void>
    withLock(key: number, work: () => void): Promise<void>
    close(): Promise<void>
  }

Time
  type Time = number | \`\${number}w\`

Work
  type Work<A> = (held: string) => A

fromLayer
  const fromLayer: (layer: never) => Locks
`

const jobsApi = `effect-lock

Held
  interface Held {
    readonly _tag: "Held"
  }

effect-lock/promises

Held
  interface Held {
    readonly signal: AbortSignal
  }

effect-lock/promises/jobs

JobOptions
  type JobOptions = { readonly cron: string; readonly atMostFor: number } | { readonly every: number; readonly atMostFor: number }

JobStatus
  interface JobStatus {
    readonly lastTick: { readonly due: string; readonly late: boolean } | null
  }

Run
  interface Run extends Held {
    readonly due: Date
  }
`

const privateApi = `effect-lock

LockBackend
  class LockBackend {}

LockOptions
  interface LockOptions {}

Lock.inspect
  function inspect<I>(backendOrKey: KeyOrBackend<I>): void

Lock.status
  function status<Call = never>(options: LayerConfigOptions<LockOptions, Call>): void
`

const codeOf = (listing: string): ReadonlyArray<string> => usesOf(listing).map(([, code]) => code)

const [asyncUses] = codeOf(asyncApi)

const programs = {
  core: [...codeOf(api), ...codeOf(implemented).map((code) => doublesOf(code))],
  async: [asyncUses!, doublesOf(asyncUses!)],
  jobs: codeOf(jobsApi),
  private: codeOf(privateApi),
  namespaces: namespaceUsesOf([".", "./layers/*", "./Lock", "./testing/Doubles", "./LockBackend"]).map(([, code]) =>
    code
  )
}

let all: ReadonlyArray<string>

// One compilation for all tests, because each would check the whole source again.
beforeAll(async () => {
  const blocks = Object.entries(programs).flatMap(([file, codes]) =>
    codes.map((code) => ({ file, line: 1, info: "ts", code }))
  )
  all = await complaintsAbout(blocks, () => false, "ts")
})

const complaintsOf = (name: keyof typeof programs) => all.filter((complaint) => complaint.startsWith(`${name}:`))

describe("the check of released programs", () => {
  it("the check accepts additions, and reports a removed export or option, a narrower type and a new required member", () => {
    const complaints = complaintsOf("core")
    assert.lengthOf(complaints, 5, complaints.join("\n"))
    assert.match(complaints[0]!, /no exported member named 'unlock'/)
    assert.match(complaints[1]!, /'lifetime' does not exist on type 'LockOptions'/)
    assert.match(complaints[2]!, /"all"[^]*LockOptions\["maxWaiters"\]/)
    assert.match(complaints[3]!, /'key'[^]*'string \| number'[^]*typeof withLock/)
    assert.match(complaints[4]!, /'grantedTtl' is missing[^]*required in type 'Renewed'/)
  })

  it("the check covers the methods, callbacks and times of async code", () => {
    const complaints = complaintsOf("async")
    assert.lengthOf(complaints, 4, complaints.join("\n"))
    assert.match(complaints[0]!, /'key'[^]*Locks\["withLock"\]/)
    assert.match(complaints[1]!, /constraint 'Time'/)
    assert.match(complaints[2]!, /constraint 'Work<A>'/)
    assert.match(complaints[3]!, /'withLockIfAvailable' is missing/)
  })

  it("the check covers the options, the run and the status of a job in async code", () => {
    const complaints = complaintsOf("jobs")
    assert.lengthOf(complaints, 2, complaints.join("\n"))
    assert.match(complaints[0]!, /cron: string[^]*'JobOptions'/)
    assert.match(complaints[1]!, /'late' does not exist/)
  })

  it("the check covers each kind of argument that a parameter with a private type accepts", () => {
    const complaints = complaintsOf("private")
    assert.lengthOf(complaints, 5, complaints.join("\n"))
    assert.match(complaints[1]!, /\(backendOrKey: LockBackend\["Service"\]\)/)
    assert.match(complaints[3]!, /\(options: LockOptions\)/)
  })

  it("the check reports a removed subpath of a namespace", () => {
    const complaints = complaintsOf("namespaces")
    assert.lengthOf(complaints, 1, complaints.join("\n"))
    assert.include(complaints[0], "Cannot find module 'effect-lock/LockBackend'")
  })
})
