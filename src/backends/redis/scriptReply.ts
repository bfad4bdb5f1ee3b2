/**
 * Reads a script's reply strictly: `true`, `null` and a list of one number are not numbers.
 */

/** A whole number, or its digits as a string, which a user's client with `stringNumbers` returns. */
export const integerOf = (answer: unknown): number | undefined => {
  const number = typeof answer === "string" && digits.test(answer) ? Number(answer) : answer
  return typeof number === "number" && Number.isSafeInteger(number) ? number : undefined
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const digits = /^(?:0|-?[1-9]\d{0,15})$/
