/**
 * Reads fields that a fiber has at runtime, but that are missing from Effect's `Fiber` type. This file can go once
 * Effect exposes them. If a version of Effect lacks a field, the answer is that for a suspended, interruptible fiber
 * without children.
 */
import type * as Fiber from "effect/Fiber"

/** Whether an interruption would take effect now. */
export const isInterruptible = (fiber: Fiber.Fiber<unknown, unknown>): boolean =>
  Reflect.get(fiber, "interruptible") !== false

/**
 * Whether the fiber is on the JavaScript call stack. Effect resumes fibers synchronously, so that is also true of a
 * fiber that has just woken the current one, for example by completing a `Deferred`.
 */
export const isOnStack = (fiber: Fiber.Fiber<unknown, unknown>): boolean => Reflect.get(fiber, "_running") === true

/** The running fibers that this one has started with `forkChild`. */
export const childrenOf = (fiber: Fiber.Fiber<unknown, unknown>): ReadonlyArray<Fiber.Fiber<unknown, unknown>> =>
  Array.from(Reflect.get(fiber, "_children") ?? [])
