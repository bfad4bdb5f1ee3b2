/** Reads the option `endpoints`. */
import * as Effect from "effect/Effect"
import type { Misconfigured } from "../../LockError.ts"
import { hasCredentials, httpUrlOf, misconfigured } from "../support/options/layerOptions.ts"

/** Checks the endpoints, and returns them without trailing slashes. */
export const endpointsOf = (endpoints: ReadonlyArray<string>): Effect.Effect<ReadonlyArray<string>, Misconfigured> =>
  Effect.gen(function*() {
    if (!Array.isArray(endpoints) || endpoints.length === 0) {
      return yield* misconfigured("endpoints must be client URLs of etcd, such as [\"http://127.0.0.1:2379\"]")
    }
    const urls: Array<string> = []
    for (const [index, endpoint] of endpoints.entries()) {
      if (typeof endpoint === "string" && /,\s*https?:/i.test(endpoint)) {
        return yield* misconfigured(`endpoints[${index}] has several URLs: split the text at its commas`)
      }
      const url = httpUrlOf(endpoint)
      if (url === undefined || url.search !== "" || url.hash !== "") {
        return yield* misconfigured(
          `endpoints[${index}] must be a URL with http or https, such as "http://127.0.0.1:2379"`
        )
      }
      if (hasCredentials(url)) {
        return yield* misconfigured(`endpoints[${index}] contains credentials: pass auth: { user, password } instead`)
      }
      urls.push(url.href.replace(/\/+$/, ""))
    }
    return urls
  })
