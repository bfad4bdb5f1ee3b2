/** The situations of each way to use the package. */
import * as Cause from "effect/Cause"
import type * as Effect from "effect/Effect"
import * as Layer from "effect/Layer"
import * as Logger from "effect/Logger"
import * as TestClock from "effect/testing/TestClock"
import type { Package } from "../../support/released/copies.ts"
import { asyncSituations } from "./asyncSituations.ts"
import { effect4Modules, effect4Situations } from "./effect4Situations.ts"
import { effectSituations } from "./effectSituations.ts"
import type { EffectModules, Situation } from "./situation.ts"

/** A version of Effect, with what differs between the versions. */
export interface EffectVersion extends EffectModules {
  /** Provides a test clock, and a logger that passes each line to `write`. */
  readonly testLayer: (write: (line: string) => void) => Layer.Layer<never>
  readonly advance: Effect.Effect<void>
}

export interface Family {
  readonly name: string
  readonly package: Package
  /** How the library loads its copy. The application always imports its own. */
  readonly loadedBy: "import" | "require"
  readonly effect: EffectVersion
  readonly situations: ReadonlyArray<Situation>
}

const effect4: EffectVersion = {
  ...effect4Modules,
  testLayer: (write) => {
    const logger = Logger.make(({ cause, message }) => write(`${message} ${Cause.pretty(cause)}`))
    return Layer.merge(TestClock.layer(), Logger.layer([logger]))
  },
  advance: TestClock.adjust("1 second")
}

// The modules are untyped, because the situations are written with the types of Effect 4.
const namesInEffect3 = [...Object.keys(effect4Modules), "Logger", "TestClock", "TestContext"]
const three = Object.fromEntries(
  await Promise.all(namesInEffect3.map(async (name) => [name, await import(`effect3/${name}`)]))
)

const effect3: EffectVersion = {
  ...three,
  Effect: { ...three.Effect, forkChild: three.Effect.fork, forkDetach: three.Effect.forkDaemon },
  testLayer: (write) => {
    const logger = three.Logger.make(({ cause, message }: Logger.Options<unknown>) =>
      write(`${message} ${three.Cause.pretty(cause)}`)
    )
    return three.Layer.merge(three.TestContext.TestContext, three.Logger.replace(three.Logger.defaultLogger, logger))
  },
  advance: three.TestClock.adjust("1 second")
}

const onEffect4 = { package: "effect-lock", loadedBy: "import", effect: effect4 } as const
const onEffect3 = {
  package: "effect-lock-effect3",
  effect: effect3,
  situations: effectSituations(effect3, { isEffect3: true })
} as const

export const families: ReadonlyArray<Family> = [
  { ...onEffect4, name: "Effect 4", situations: [...effectSituations(effect4), ...effect4Situations] },
  { ...onEffect4, name: "async code", situations: asyncSituations },
  { ...onEffect3, name: "Effect 3", loadedBy: "import" },
  { ...onEffect3, name: "Effect 3 by require", loadedBy: "require" }
]
