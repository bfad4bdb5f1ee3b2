/**
 * Mutants of the fences. Each names the rule that detects it.
 */
import type { Change } from "../../../support/changedSources.ts"
import type { rules } from "./rules.ts"

interface Mutant extends Change {
  readonly name: string
  readonly where: "in memory" | "in Redis"
  readonly breaks: keyof typeof rules
}

const token = "internal/fence/token.ts"
const longer = "#token > #seen[1] or (#token == #seen[1] and token > seen[1])"

export const mutants: ReadonlyArray<Mutant> = [
  {
    name: "the token is checked only at the write, not before the read",
    file: "Fence.ts",
    find: "    yield* check\n",
    replace: "",
    where: "in memory",
    breaks: "an update is never lost"
  },
  {
    name: "an equal token counts as a later one",
    file: token,
    find: "token.value > seen.value",
    replace: "token.value >= seen.value",
    where: "in memory",
    breaks: "of two holders with the same token, only the first passes, and it passes repeatedly"
  },
  {
    name: "a token has no owner",
    file: token,
    find: "&& token.ownerId === seen.ownerId",
    replace: "",
    where: "in memory",
    breaks: "of two holders with the same token, only the first passes, and it passes repeatedly"
  },
  {
    name: "tokens are compared as numbers",
    file: "fences/Redis.ts",
    find: longer,
    replace: "tonumber(token) >= tonumber(seen[1])",
    where: "in Redis",
    breaks: "tokens that differ only in their 19th digit are compared exactly"
  },
  {
    name: "tokens are compared as strings",
    file: "fences/Redis.ts",
    find: longer,
    replace: "token > seen[1]",
    where: "in Redis",
    breaks: "token 10 counts as larger than token 9"
  }
]
