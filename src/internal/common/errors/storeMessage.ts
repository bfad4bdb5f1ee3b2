/**
 * Makes an error's `message` a property of the error itself, as `new Error` does. This package's errors and a
 * `DOMException` have only a getter on their class. It can't be assigned to, and whatever copies the error to another
 * thread or process leaves it out. The property is not enumerable, so it stays out of the error's JSON.
 */
export const storeMessage = <E extends Error>(error: E): E =>
  Object.defineProperty(error, "message", { value: error.message, writable: true, configurable: true })
