/** The options of a short drill, and its reports. */

export const options = ["--workers", "4", "--ttl", "3s"]

interface Report {
  readonly handOvers: number
  readonly overlaps: ReadonlyArray<string>
  readonly violations: ReadonlyArray<string>
}

export const reportsIn = (text: string): ReadonlyArray<Report> =>
  text.split("\n").slice(0, -1).map((line) => JSON.parse(line))
