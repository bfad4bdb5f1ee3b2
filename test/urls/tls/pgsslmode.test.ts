/** The variable `PGSSLMODE`, which other PostgreSQL clients obey. */
import { afterEach, assert, it } from "@effect/vitest"
import { Effect, Result } from "effect"
import { vi } from "vitest"
import { parse } from "../../../src/urls/parsing/parse.ts"
import { postgresClientOf } from "../../../src/urls/sql.ts"
import { logged } from "../../support/logged.ts"

afterEach(() => void vi.unstubAllEnvs())

it.effect.each([
  { variable: "verify-full", query: "", warnings: 1 },
  { variable: "require", query: "", warnings: 1 },
  { variable: "prefer", query: "", warnings: 0 },
  { variable: "require", query: "ssl=true", warnings: 0 },
  { variable: "require", query: "sslmode=prefer", warnings: 0 },
  { variable: "require", query: "host=/sockets", warnings: 0 }
])(
  "PGSSLMODE=$variable and the query $query cause $warnings warnings",
  ({ query, variable, warnings }) =>
    Effect.gen(function*() {
      vi.stubEnv("PGSSLMODE", variable)
      const client = postgresClientOf(Result.getOrThrow(parse(`postgres://user@h/db?${query}`)))
      const { lines } = yield* logged(Effect.andThen(client, client))
      assert.lengthOf(lines.filter((line) => line.includes(`sslmode=${variable}`)), warnings)
    })
)
