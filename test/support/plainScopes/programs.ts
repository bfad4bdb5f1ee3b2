/** Random programs that take locks in plain scopes. They are data, so each version of Effect can compile them. */
import type { Draw } from "../corpus.ts"

export type Program =
  & { readonly id: number }
  & (
    | { readonly kind: "step"; readonly how: "sync" | "yield" | "sleep" | "race" }
    /** `withLock` of a key of its own. If `isTimed`, it runs under a timeout, and so in another fiber. */
    | { readonly kind: "lock"; readonly isTimed: boolean }
    | { readonly kind: "fail" }
    /** Forks a fiber that runs until it is interrupted: as a child, or into the scope. */
    | { readonly kind: "child" | "fork" }
    | { readonly kind: "seq"; readonly how: "gen" | "flatMap" | "forEach" | "fn"; readonly items: Array<Program> }
    /** `other` is the handler, the finalizer, or the acquisition of a bracket. */
    | { readonly kind: (typeof pairs)[number]; readonly body: Program; readonly other: Program }
    /** The body of a `resource` is its acquisition. `deep` adds a dozen frames to the stack. */
    | { readonly kind: (typeof wrappers)[number]; readonly body: Program }
  )

/** Two rounds of a worker that handles each round's error, beside a fiber that is older than all locks. */
export const generate = (draw: Draw): Program => {
  let ids = 0
  const node = (depth: number): Program => {
    const id = ++ids
    const kind = depth <= 0 ? draw.of(leaves) : draw.of(branches)
    const inner = () => node(depth - 1 - draw.below(2))
    switch (kind) {
      case "step":
        return { id, kind, how: draw.of(["sync", "yield", "sleep", "race"] as const) }
      case "lock":
        return { id, kind, isTimed: draw.chance(0.2) }
      case "fail":
        return { id, kind }
      case "child":
      case "fork":
        return { id, kind }
      case "seq": {
        const how = draw.of(["gen", "flatMap", "forEach", "fn"] as const)
        return { id, kind, how, items: Array.from({ length: 2 + draw.below(3) }, inner) }
      }
      case "catch":
      case "catchCause":
      case "ensuring":
      case "bracket":
        return { id, kind, body: inner(), other: inner() }
      default:
        return { id, kind, body: inner() }
    }
  }
  const step = (): Program => ({ id: ++ids, kind: "step", how: "sleep" })
  const scoped = (...items: Array<Program>): Program => ({
    id: ++ids,
    kind: "scoped",
    body: { id: ++ids, kind: "seq", how: "gen", items }
  })
  const round = (): Program => ({ id: ++ids, kind: "catch", body: scoped(node(4), node(3), step()), other: step() })
  return scoped({ id: ++ids, kind: "child" }, round(), round(), step())
}

/** The program in one line, for the message of a failed test. */
export const format = (program: Program): string => {
  const name = `${program.kind}${program.id}${"how" in program ? `:${program.how}` : ""}`
  if (program.kind === "lock") return program.isTimed ? `${name}:timed` : name
  if (program.kind === "seq") return `${name}(${program.items.map(format).join(", ")})`
  if ("other" in program) return `${name}(${format(program.body)}, ${format(program.other)})`
  return "body" in program ? `${name}(${format(program.body)})` : name
}

const pairs = ["catch", "catchCause", "ensuring", "bracket"] as const
const wrappers = [
  "scoped",
  "resource",
  "uninterruptible",
  "interruptible",
  "provide",
  "span",
  "permit",
  "deep"
] as const

// A kind that is listed several times is drawn more often.
const leaves = ["step", "step", "step", "step", "step", "lock", "lock", "lock", "fail", "child", "fork"] as const
const branches = ["step", "lock", "seq", "seq", "seq", "seq", "seq", "scoped", "catch", ...pairs, ...wrappers] as const
