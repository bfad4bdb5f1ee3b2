/** S3, DynamoDB, MongoDB and NATS: the requests for an uncontended lock, beside those of other libraries. */
import { Effect } from "effect"
import { isInstalled } from "../../test/support/servers/ServerProcess.ts"
import { dynalite, minio, mongodb, nats } from "../../test/support/servers/stores.ts"
import { oursAt } from "../contestants/stores.ts"
import type { Row, Table } from "../harness/Table.ts"
import { httpRequestsIn } from "../harness/traffic.ts"
import { countColumns, countedLocks, countedRow } from "./counts.ts"
import { entries, isWanted, type Suite } from "./Suite.ts"

/** A message starts a chunk, and the fourth word of its header is its kind: OP_MSG. */
const mongoRequestsIn = (piece: Buffer): number => piece.length >= 16 && piece.readInt32LE(12) === 2013 ? 1 : 0

const natsRequestsIn = (piece: Buffer): number => piece.toString("latin1").match(/^H?PUB /gm)?.length ?? 0

const all = [
  { title: "S3", store: minio, requestsIn: httpRequestsIn, peers: [] },
  { title: "DynamoDB", store: dynalite, requestsIn: httpRequestsIn, peers: ["peers/dynamodb.ts"] },
  { title: "MongoDB", store: mongodb, requestsIn: mongoRequestsIn, peers: ["peers/mongodb.ts"] },
  { title: "NATS", store: nats, requestsIn: natsRequestsIn, peers: [] }
]

export const stores: Suite = {
  name: "stores",
  programs: [],
  run: (_, log) =>
    Effect.forEach(
      all.filter(({ store }) => isWanted(`stores-${store.backend}`)),
      ({ peers, requestsIn, store, title }) =>
        Effect.scoped(Effect.gen(function*() {
          log(title)
          const others = (yield* Effect.promise(() => entries(...peers)))
            .filter(({ wanted }) => wanted).map(({ contestant }) => contestant)
          const server = isInstalled(store.program) ? yield* store.start : undefined
          const rows = yield* Effect.forEach([oursAt(store.url), ...others], (contestant): Effect.Effect<Row> => {
            const { name, role } = contestant
            if (server === undefined) return Effect.succeed({ name, role, status: "not installed", values: {} })
            const location = { port: server.port }
            return countedRow(name, contestant, location, (piece, way) => way === "request" ? requestsIn(piece) : 0)
          })
          const alone = peers.length === 0 ? " No widely used lock for this store was found on npm." : ""
          return {
            id: `stores-${store.backend}`,
            title: `${title}: requests for an uncontended lock`,
            about: `Counted in the relay in front of ${store.name}, for ${countedLocks} locks each.${alone}`,
            columns: countColumns,
            rows,
            charts: []
          } satisfies Table
        }))
    )
}
