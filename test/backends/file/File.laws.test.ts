/** The laws on a real directory, with asynchronous and with blocking calls. */
import { NodeServices } from "@effect/platform-node"
import { Effect } from "effect"
import * as File from "../../../src/layers/File.ts"
import { all, LawEnvironment } from "../../../src/testing/BackendLaws.ts"
import { freshDirectory } from "../../support/backends/diskLocks.ts"
import { sized } from "../../support/size.ts"
import { testLaws } from "../../support/testLaws.ts"

const environment = (blocking: boolean) =>
  Effect.gen(function*() {
    const directory = yield* freshDirectory
    const make = (namespace?: string) =>
      Effect.provide(File.make({ directory, namespace, blocking }), NodeServices.layer)
    return LawEnvironment.make({ first: yield* make(), second: yield* make(), withNamespace: make, acquisitions: 300 })
  })

await testLaws("File keeps the laws", environment(false), { concurrent: true })

await testLaws("File keeps the laws with blocking calls", environment(true), {
  concurrent: true,
  laws: sized({ whole: all, sample: all.filter((_, index) => index % 3 === 0) })
})
