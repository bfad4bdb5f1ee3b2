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

/** Whether fibers that this one has started with `forkChild` are still running. */
export const hasChildren = (fiber: Fiber.Fiber<unknown, unknown>): boolean => Reflect.get(fiber, "_children")?.size > 0
