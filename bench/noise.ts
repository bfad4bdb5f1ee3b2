/**
 * Finds ratios that contradict their own row. A ratio is the median over paired slices, and a rate is the median over
 * one contestant's slices, so the two diverge if the machine's speed varied during the measurement.
 */
import type { Row } from "./harness/Table.ts"

/** The mark that follows `ratio` if it differs by more than 10% from the quotient of the two rows' rates. */
export const noiseMark = (ratio: number, row: Row, base: Row | undefined): string => {
  const [own, other] = [row.values["perSecond"]?.median, base?.values["perSecond"]?.median]
  if (own === undefined || other === undefined) return ""
  const quotient = own / other
  return Math.max(ratio / quotient, quotient / ratio) > 1.1 ? ", too noisy" : ""
}
