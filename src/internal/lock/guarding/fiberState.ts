/**
 * Reads two fields that a fiber has at runtime, but that are missing from Effect's `Fiber` type. This file can go once
 * Effect exposes them. If a version of Effect lacks a field, the answer is that for a suspended, interruptible fiber.
 */
import type * as Fiber from "effect/Fiber"

/** Whether an interruption would take effect now. */
export const isInterruptible = (fiber: Fiber.Fiber<unknown, unknown>): boolean =>
  Reflect.get(fiber, "interruptible") !== false

/** Whether the fiber is running, either as the current fiber or as one that has resumed the current fiber. */
export const isOnStack = (fiber: Fiber.Fiber<unknown, unknown>): boolean => Reflect.get(fiber, "_running") === true
