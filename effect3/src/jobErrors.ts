/**
 * The errors that `Job` exports. They have their own file, so that translating them does not load the jobs.
 */
import type { Duration } from "effect3/Duration"
import { TaggedError } from "./internal/taggedError.ts"

/** A run took longer than `atMostFor`, and was interrupted. */
export class JobOverran extends TaggedError("JobOverran")<{
  readonly message: string
  readonly key: string
  readonly atMostFor: Duration
}> {}

/** A run was interrupted but is still going, because something in it is uninterruptible. */
export class JobUnhealthy extends TaggedError("JobUnhealthy")<{
  readonly message: string
  readonly key: string
  readonly reason: "StillRunning"
  /** The time since the interruption. */
  readonly for: Duration
}> {}
