/** Draws who held the lock when, for a terminal or as SVG. */
import { overlapsOf } from "./checker.ts"
import { endOf, type Hold } from "./history.ts"

/** An interval of `hostTime`. */
export interface Span {
  readonly from: number
  readonly to: number
}

/** The intervals without a holder. */
export const gaps = (holds: ReadonlyArray<Hold>, { from, to }: Span): ReadonlyArray<Span> => {
  const found: Array<Span> = []
  let free = from
  for (const hold of holds.toSorted((a, b) => a.grantedAt - b.grantedAt)) {
    if (hold.grantedAt > free) found.push({ from: free, to: Math.min(hold.grantedAt, to) })
    free = Math.max(free, endOf(hold))
  }
  if (free < to) found.push({ from: free, to })
  return found
}

const overlapping = (holds: ReadonlyArray<Hold>): ReadonlySet<string> =>
  new Set(overlapsOf(holds).flat().map(({ id }) => id))

const shades = " ░▒▓█"

/**
 * Draws the timeline as text, with one row per worker and one for "nobody". The darker a cell, the more of its time the
 * worker held the lock. `!` marks a hold that overlaps another.
 */
export const rows = (holds: ReadonlyArray<Hold>, time: Span, width: number): ReadonlyArray<string> => {
  const step = (time.to - time.from) / width
  const row = (spans: ReadonlyArray<Span & { readonly isBad: boolean }>) => {
    const held = Array.from({ length: width }, () => 0)
    const bad = new Set<number>()
    for (const { from, isBad, to } of spans) {
      const first = Math.max(Math.floor((from - time.from) / step), 0)
      for (let column = first; column < width && time.from + column * step < to; column++) {
        const begin = time.from + column * step
        held[column] = (held[column] ?? 0) + Math.min(to, begin + step) - Math.max(from, begin)
        if (isBad) bad.add(column)
      }
    }
    return held.map((millis, column) => bad.has(column) ? "!" : shades[Math.min(Math.ceil(millis / step * 4), 4)]).join(
      ""
    )
  }
  const bad = overlapping(holds)
  const workers = [...new Set(holds.map(({ worker }) => worker))].sort()
  const spansOf = (worker: string) =>
    holds.flatMap((hold) =>
      hold.worker === worker ? [{ from: hold.grantedAt, to: endOf(hold), isBad: bad.has(hold.id) }] : []
    )
  return [
    ...workers.map((worker) => `${worker.padStart(8)} │${row(spansOf(worker))}│`),
    `${"nobody".padStart(8)} │${row(gaps(holds, time).map((gap) => ({ ...gap, isBad: false })))}│`
  ]
}

const rowHeight = 22
const leftMargin = 80
const imageWidth = 1200

/**
 * Draws the timeline as SVG, with a bar for each period in which a worker held the lock. Overlaps are red. Only the
 * title comes from the user, so only the title needs escaping.
 */
export const svg = (holds: ReadonlyArray<Hold>, time: Span, title: string): string => {
  const workers = [...new Set(holds.map(({ worker }) => worker))].sort()
  const at = (moment: number) =>
    leftMargin + (moment - time.from) / (time.to - time.from) * (imageWidth - leftMargin - 10)
  const bad = overlapping(holds)
  const height = workers.length * rowHeight + 60
  const bars = holds.map((hold) => {
    const [from, to] = [at(hold.grantedAt), at(Math.min(endOf(hold), time.to))]
    const fill = bad.has(hold.id) ? "#d1242f" : "#2f7dd1"
    const y = 30 + workers.indexOf(hold.worker) * rowHeight
    const tooltip = `${hold.id}, ${Math.round(hold.grantedAt - time.from)} to ${
      Math.round(endOf(hold) - time.from)
    } ms, token ${hold.token ?? "none"}`
    return `<rect x="${from.toFixed(2)}" y="${y}" width="${Math.max(to - from, 0.3).toFixed(2)}" height="${
      rowHeight - 4
    }" fill="${fill}"><title>${tooltip}</title></rect>`
  })
  const seconds = (time.to - time.from) / 1000
  const ticks = Array.from({ length: 11 }, (_, index) => {
    const x = at(time.from + (time.to - time.from) * index / 10).toFixed(1)
    return `<text x="${x}" y="${height - 10}" text-anchor="middle">${(seconds * index / 10).toFixed(0)} s</text>`
  })
  const names = workers.map((worker, index) => `<text x="6" y="${30 + index * rowHeight + 14}">${worker}</text>`)
  const escaped = title.replaceAll("&", "&amp;").replaceAll("<", "&lt;")
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${imageWidth} ${height}" font-family="sans-serif" font-size="12">`,
    `<rect width="${imageWidth}" height="${height}" fill="#fff"/><text x="6" y="16">${escaped}</text>`,
    ...names,
    ...bars,
    ...ticks,
    "</svg>\n"
  ].join("\n")
}
