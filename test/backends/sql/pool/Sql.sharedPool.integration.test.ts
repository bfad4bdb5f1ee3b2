/** A gateway forgets the connections that the program's own queries have opened. */
import { assert, it } from "@effect/vitest"
import { Clock, Effect, Logger, Option } from "effect"
import { Lock, LockBackend } from "effect-lock"
import * as Sql from "effect-lock/layers/Sql"
import type { Socket } from "node:net"
import { countIdle } from "../../../../src/backends/sql/pool/size.ts"
import { locksOn, mysqlClient, on, postgresClient } from "../../../support/backends/sqlClients.ts"
import { patient } from "../../../support/backends/storeLocks.ts"
import { mariadbServer } from "../../../support/servers/MariadbServer.ts"
import { oncePerFile } from "../../../support/servers/oncePerFile.ts"
import { hasPostgres, postgresServer } from "../../../support/servers/PostgresServer.ts"
import { relay } from "../../../support/servers/relay.ts"
import { resetConnection } from "../../../support/servers/reset.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"
import { describeDatabase } from "../describeDatabase.ts"

const databases = [
  { name: "PostgreSQL", isThere: hasPostgres, server: oncePerFile(postgresServer()), open: postgresClient },
  { name: "MariaDB", isThere: isInstalled("mariadbd"), server: oncePerFile(mariadbServer()), open: mysqlClient }
]

for (const { isThere, name, open, server } of databases) {
  describeDatabase(`a shared pool on ${name}`, isThere, () => {
    it.live("after a reset, a caller that tries once gets its free lock, and the pool is not filled for it", () =>
      Effect.gen(function*() {
        let forgotten: ReadonlyArray<Socket> = []
        const onPiece = (_piece: Buffer, _direction: string, client: Socket) =>
          forgotten.includes(client) ? (resetConnection(client), "lost" as const) : undefined
        const gateway = yield* relay((yield* server).port, { distance: 20, onPiece })
        const client = yield* open(gateway.port, { maxConnections: 50 })
        yield* on(client)(Sql.migrate())
        const locks = yield* locksOn(client)
        yield* Effect.scoped(Effect.replicateEffect(client.reserve, 10))
        forgotten = gateway.clients()
        const ran = Lock.guardIfAvailable(Effect.succeed("ran"), "free", patient)
        assert.deepStrictEqual(yield* Effect.provideService(ran, LockBackend, locks), Option.some("ran"))
        assert.isBelow(gateway.clients().length, 25)
      }).pipe(Effect.provide(Logger.layer([]))))

    it.live("while the lock table is locked, evicting dead connections leaves no connection waiting for it", () =>
      Effect.gen(function*() {
        const [swept, waiting] = [new Set<Socket>(), new Set<Socket>()]
        const gateway = yield* relay((yield* server).port, {
          onPiece: (piece, _direction, client) => {
            if (piece.includes("SELECT 1")) swept.add(client)
            if (piece.includes("effect_lock")) waiting.add(client)
          }
        })
        const [admin, client] = [yield* open((yield* server).port), yield* open(gateway.port, { maxConnections: 10 })]
        yield* on(admin)(Sql.migrate())
        const provide = Effect.provideService(LockBackend, yield* locksOn(client))
        yield* provide(Lock.guard(Effect.void, "first", patient))
        yield* Effect.scoped(Effect.replicateEffect(client.reserve, 10))
        const session = yield* admin.reserve
        const send = (text: string) => Effect.orDie(session.executeUnprepared(text, [], undefined))
        const [lock, unlock] = name === "PostgreSQL"
          ? [["BEGIN", "LOCK TABLE effect_lock"], "COMMIT"]
          : [["LOCK TABLES effect_lock WRITE"], "UNLOCK TABLES"]
        yield* Effect.acquireRelease(Effect.forEach(lock, send), () => send(unlock))
        const once = { wait: 0, outageBudget: 0, operationTimeout: "2 seconds" } as const
        yield* Effect.flip(provide(Lock.guard(Effect.void, "second", once)))
        assert.isAbove(swept.size, 5)
        assert.isBelow(waiting.size, 5)
      }).pipe(Effect.provide(Logger.layer([]))))

    it.live("its idle connections are counted on a machine so busy that each timer is due at once", () =>
      Effect.gen(function*() {
        const client = yield* open((yield* server).port, { maxConnections: 50 })
        yield* Effect.scoped(Effect.replicateEffect(client.reserve, 10))
        const sleep = () => Effect.callback<void>((resume) => void setImmediate(() => resume(Effect.void)))
        const busy = yield* Effect.clockWith((clock) => Effect.succeed(Object.assign(Object.create(clock), { sleep })))
        assert.strictEqual(yield* Effect.provideService(countIdle(client)!, Clock.Clock, busy), 10)
      }))
  })
}
