/** Locks in memory that a transaction guard takes for locks in a database, so that a test can script its answers. */
import { Effect } from "effect"
import { backendNames, Home } from "../../../src/backends/sql/guard/location.ts"
import type { Dialect, Send } from "../../../src/backends/sql/pool/client.ts"
import { backend } from "../stubBackend.ts"

/** `send` stands for the client of the layer. */
export const posingAsSql = (dialect: Dialect, send: Send = () => Effect.succeed([])) =>
  backend(() => ({
    name: backendNames[dialect],
    home: new Home(dialect, "", { schema: undefined, name: "effect_lock" }, send)
  }))
