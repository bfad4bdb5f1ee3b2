/**
 * Sends the attempts, releases or reads that the core has marked as `together` in one statement and one commit.
 *
 * These statements serve only a lock that is simply free or held, and skip a row that a transaction has locked. The core
 * sends every other request again alone. Each row is written under the conditions of a single statement, so a late or
 * repeated statement is as harmless as those: an attempt respects tombstones, and a release needs its owner and token.
 */
import * as Duration from "effect/Duration"
import * as Effect from "effect/Effect"
import * as Fiber from "effect/Fiber"
import { Batches, type Member, type Members, replies } from "../batches.ts"
import type { Failure } from "../errors.ts"
import { maxBatchSize } from "../parts/statements.ts"
import type { Row, Send } from "../pool/client.ts"
import { ownerOf } from "../table/row.ts"

/** Adds a request with its values to the statement of its batch. Returns its row, or `undefined` if it was skipped. */
export type Join<Reply = Row | undefined> = (
  request: Member & { readonly together?: number | undefined },
  values: ReadonlyArray<unknown>
) => Effect.Effect<Reply, Failure>

/** Makes the shared statement for releases. If it gets no answer, the core retries each release. */
export const shareReleases = (send: Send, namespace: string, statement: string): Join =>
  share((members) => sendAll(send, namespace, statement, members))

/**
 * Makes a shared statement for attempts or reads. The reply `silent` means that it got no answer although the server is
 * up, and that it may still take effect. One dead connection would otherwise fail every caller that can't wait.
 */
export const shareWithProbe = (send: Send, namespace: string, statement: string): Join<Row | undefined | "silent"> =>
  share<Row | undefined | "silent">((members) => {
    const budget = Math.min(...members.map(({ budget }) => Duration.toMillis(budget)))
    const ping = Effect.suspend(() => abandonable(Effect.catch(send("SELECT 1", []), () => Effect.never)))
    const isUpAtTimeout = Effect.all([ping, Effect.sleep(0.4 * budget)], { concurrency: 2 })
    return Effect.raceFirst(
      abandonable(sendAll(send, namespace, statement, members)),
      Effect.map(Effect.delay(isUpAtTimeout, 0.4 * budget), () => replies(members, () => "silent" as const))
    )
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

/**
 * A request. `Batches` groups members by `key`, which is the number of the batch here. It keeps those with the same
 * `ownerId` apart, which is the lock's name here: jobs use one owner id for several locks, and a row is written only once.
 */
interface Entry extends Member {
  readonly values: readonly [owner: string, ...Array<unknown>]
}

const share = <Reply>(
  send: (members: Members<Entry>) => Effect.Effect<ReadonlyMap<Entry, Reply>, Failure>
): Join<Reply> => {
  const batches = new Batches(maxBatchSize, send)
  return ({ budget, key, ownerId, together }, values) =>
    batches.join({ key: String(together), ownerId: key, budget, values: [ownerOf(ownerId), ...values] })
}

const sendAll = (
  send: Send,
  namespace: string,
  statement: string,
  members: Members<Entry>
): Effect.Effect<ReadonlyMap<Entry, Row | undefined>, Failure> => {
  const json = JSON.stringify(Object.fromEntries(members.map(({ ownerId: name, values }) => [name, values])))
  return Effect.map(send(statement, [namespace, json]), (rows) => {
    const byName = new Map(rows.map((row) => [row["name"], row]))
    return replies(members, ({ ownerId: name }) => byName.get(name))
  })
}

/** Runs a statement whose interruption is not awaited, because the driver takes seconds to end a silent connection. */
const abandonable = <A, E>(statement: Effect.Effect<A, E>): Effect.Effect<A, E> =>
  Effect.acquireUseRelease(
    Effect.forkDetach(statement, { startImmediately: true }),
    Fiber.join,
    (fiber) => Effect.sync(() => fiber.interruptUnsafe())
  )
