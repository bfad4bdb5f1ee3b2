import { Redacted } from "effect"
import * as FromUrl from "effect-lock/fromUrl"
import type { Contestant } from "../harness/Contestant.ts"
import { ours, scoped } from "./effectLoop.ts"

/** A contestant on the store whose URL is made from a port. */
export const oursAt = (urlOf: (port: number) => string): Contestant => ({
  name: "effect-lock",
  role: "effect-lock",
  open: ours(({ port = 0 }, defaults) => FromUrl.layer(Redacted.make(urlOf(port)), { defaults }), scoped)
})
