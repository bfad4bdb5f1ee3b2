import { Effect, type Scope } from "effect"
import { mkdirSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { temporaryFolder } from "../../../src/cli/drill/temporaryFolder.ts"
import { root } from "./pages.ts"

/** Imports a page's code as a new module, whose exports have the type `A`. */
export const importSample = Effect.fnUntraced(function*<A>(code: string): Effect.fn.Return<A, never, Scope.Scope> {
  // Inside the repository, so that the package's own name leads to src.
  const parent = path.join(root, ".tmp")
  mkdirSync(parent, { recursive: true })
  const file = path.join(yield* Effect.orDie(temporaryFolder("sample", parent)), "sample.ts")
  writeFileSync(file, code)
  return yield* Effect.promise((): Promise<A> => import(/* @vite-ignore */ file))
})
