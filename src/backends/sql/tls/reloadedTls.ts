/** Which TLS settings a SQL client reads again for each connection. */
import * as Effect from "effect/Effect"
import type { SqlClient } from "effect/sql/SqlClient"
import { sharedReference } from "../../../internal/common/copies/copies.ts"
import { type Reloaded, reloadedIn } from "../../support/connection/rotatingTls.ts"

/** The files that a URL names. Its client reloads them, but does not show that in its `config`. */
export const FilesOfUrl = sharedReference("effect-lock/FilesOfUrl", () => [])

/** The files of the client's URL, and the getters in the `ssl` option of a `PgClient` or `MysqlClient`. */
export const reloadedTlsOf = (client: SqlClient): Effect.Effect<Reloaded> => {
  const { config } = client as Configured
  return Effect.map(FilesOfUrl, (files) => [...files, ...reloadedIn(config?.ssl ?? config?.poolConfig?.ssl)])
}

interface Configured {
  readonly config?: { readonly ssl?: unknown; readonly poolConfig?: { readonly ssl?: unknown } }
}
