/** The tests that apply only to DynamoDB on dynalite. `allStores.integration.test.ts` runs them. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import * as DynamoDb from "effect-lock/layers/DynamoDb"
import { once } from "node:events"
import { connect } from "node:net"
import { tried } from "../../../../support/backends/storeLocks.ts"
import * as Stores from "../../../../support/servers/stores.ts"
import { assertPrunesOldLock, old, scopedClient, type Tests, twoDays } from "../../clients/serverTests.ts"

const { promise } = Effect

export const dynaliteTests: Tests = (port) => {
  it.live("the test server survives a connection that ends in the middle of a request", () =>
    Effect.gen(function*() {
      const server = yield* Stores.dynalite.start
      const halfRequest = "POST / HTTP/1.1\r\nHost: dynalite\r\nContent-Length: 2\r\n\r\n{"
      yield* promise(() => once(connect(server.port, "127.0.0.1").resume().end(halfRequest), "close"))
      const locks = yield* DynamoDb.make({ table: "locks", options: Stores.awsOptions(server.port) })
      assert.strictEqual(yield* tried(Effect.succeed(locks)), "granted")
    }))

  it.live("the layer refuses a missing table, and one with another key", () =>
    Effect.gen(function*() {
      const at = yield* port
      const locks = Effect.succeed(yield* DynamoDb.make({ table: "other", options: Stores.awsOptions(at) }))
      assert.match(yield* tried(locks), /Misconfigured: .*create the table "other"/)
      yield* promise(() => Stores.createTable(at, "other", "id"))
      assert.match(yield* tried(locks), /Misconfigured: the table has the wrong key/)
    }))

  it.live("prune removes an old record, and the layer sends only the actions that its page lists", () =>
    Effect.gen(function*() {
      const options = Stores.awsOptions(yield* port)
      const client = yield* scopedClient(
        async () => new (await import("@aws-sdk/client-dynamodb")).DynamoDB(options),
        (client) => client.destroy()
      )
      const sent = new Map<string, object>()
      client.middlewareStack.add((next, { commandName }) => (args) => {
        const action = `dynamodb:${commandName?.replace("Command", "")}`
        if (!sent.has(action)) sent.set(action, args.input)
        return next(args)
      })
      const where = { client, table: "locks", namespace: old.namespace }
      yield* assertPrunesOldLock(DynamoDb.make(where), DynamoDb.prune({ ...where, ...old }), async (name) => {
        const { Item } = await client.getItem({ TableName: "locks", Key: { name: { S: name } } })
        await client.putItem({ TableName: "locks", Item: { ...Item, at: { S: String(Date.now() - twoDays) } } })
      })
      assert.sameMembers([...sent.keys()], Stores.rightsOf("dynamodb").Statement[0].Action)
      assert.include(sent.get("dynamodb:GetItem"), { ConsistentRead: true })
    }))
}
