/**
 * Recognizes the responses of Effect's HTTP servers, without importing those servers.
 */
import * as Predicate from "effect/Predicate"

/** A server of Effect 4 or Effect 3 adds its response to the cause of an interrupted request, as a defect. */
export const isHttpResponse = (defect: unknown): boolean =>
  Predicate.hasProperty(defect, "~effect/http/HttpServerResponse") ||
  Predicate.hasProperty(defect, Symbol.for("@effect/platform/HttpServerResponse"))
