/** Variables of this process's environment, until the scope closes. `undefined` removes one. */
import { Effect, type Scope } from "effect"

type Variables = Readonly<Record<string, string | undefined>>

export const withVariables = (variables: Variables): Effect.Effect<unknown, never, Scope.Scope> =>
  Effect.acquireRelease(Effect.sync(() => swap(variables)), (before) => Effect.sync(() => swap(before)))

/** Lets layers use a namespace or a table whose name looks like a mistake, as one with quotes does. */
export const acceptOddSpellings = withVariables({ EFFECT_LOCK_ACCEPT_SPELLING: "namespace,table" })

const swap = (variables: Variables): Variables =>
  Object.fromEntries(
    Object.entries(variables).map(([name, value]) => {
      const before = process.env[name]
      if (value === undefined) delete process.env[name]
      else process.env[name] = value
      return [name, before]
    })
  )
