/** The five stores, read and written through their drivers: each record with its name and all of its attributes. */
import type { AttributeValue } from "@aws-sdk/client-dynamodb"
import { Effect } from "effect"
import { isInstalled } from "../servers/ServerProcess.ts"
import * as Servers from "../servers/stores.ts"
import { sized } from "../size.ts"
import type { Stored, Testbed } from "./stores.ts"

type Text = readonly [name: string, text: string]

/** A driver's connection to a server. */
interface Access<Item> {
  readonly read: () => Promise<ReadonlyArray<Item>>
  readonly write: (item: Item) => Promise<unknown>
  readonly close: () => unknown
}

const s3 = async (port: number): Promise<Access<Text>> => {
  const client = new (await import("@aws-sdk/client-s3")).S3(Servers.awsOptions(port))
  const Bucket = "my-locks"
  return {
    read: async () => {
      const { Contents = [] } = await client.listObjectsV2({ Bucket, Prefix: "locks/" })
      return Promise.all(
        Contents.map(async ({ Key = "" }): Promise<Text> => [
          Key,
          await (await client.getObject({ Bucket, Key })).Body!.transformToString()
        ])
      )
    },
    write: ([Key, Body]) => client.putObject({ Bucket, Key, Body }),
    close: () => client.destroy()
  }
}

const dynamodb = async (port: number): Promise<Access<Record<string, AttributeValue>>> => {
  const client = new (await import("@aws-sdk/client-dynamodb")).DynamoDB(Servers.awsOptions(port))
  const TableName = "locks"
  return {
    read: async () => (await client.scan({ TableName, ConsistentRead: true })).Items ?? [],
    write: (Item) => client.putItem({ TableName, Item }),
    close: () => client.destroy()
  }
}

/** As extended JSON, which keeps the type of each number. */
const mongodb = async (port: number): Promise<Access<object>> => {
  const { BSON: { EJSON }, MongoClient } = await import("mongodb")
  const client = new MongoClient(Servers.mongoAdmin(port), { promoteValues: false })
  const documents = client.db("app").collection("effect_lock", { writeConcern: { w: "majority" } })
  return {
    read: async () => (await documents.find().toArray()).map((each) => EJSON.serialize(each, { relaxed: false })),
    write: (item) => documents.insertOne(EJSON.deserialize(item, { relaxed: false })),
    close: () => client.close()
  }
}

const nats = async (port: number): Promise<Access<Text>> => {
  const connection = await (await import("@nats-io/transport-node")).connect(Servers.natsAdmin(port))
  const stream = (await import("@nats-io/jetstream")).jetstream(connection as never, { timeout: 120_000 })
  const bucket = await new (await import("@nats-io/kv")).Kvm(stream).open("locks")
  return {
    read: async () => {
      const keys: Array<string> = []
      for await (const key of await bucket.keys()) keys.push(key)
      return Promise.all(keys.sort().map(async (key): Promise<Text> => [key, (await bucket.get(key))!.string()]))
    },
    write: ([key, text]) => bucket.put(key, text),
    close: () => connection.close()
  }
}

const azure = async (port: number): Promise<Access<Text>> => {
  const { BlobServiceClient } = await import("@azure/storage-blob")
  const blobs = BlobServiceClient.fromConnectionString(Servers.azureAdmin(port)).getContainerClient("locks")
  return {
    read: async () => {
      const texts: Array<Text> = []
      for await (const { name } of blobs.listBlobsFlat()) {
        texts.push([name, String(await blobs.getBlobClient(name).downloadToBuffer())])
      }
      return texts
    },
    write: ([name, text]) => blobs.getBlockBlobClient(name).upload(text, Buffer.byteLength(text)),
    close: () => {}
  }
}

/**
 * Whether this run has tests for a store. `npm test` has them for NATS and DynamoDB, and skips them by name if the server
 * is missing. At full size, every installed store has them.
 */
export const isTried = (server: Servers.Store): boolean =>
  sized({ whole: Servers.presentStores.includes(server), sample: [Servers.nats, Servers.dynalite].includes(server) })

const testbedOf = <Item>(scheme: string, server: Servers.Store, open: (port: number) => Promise<Access<Item>>) => {
  const store: Testbed["store"] = Effect.map(server.start, ({ port }) => {
    const use = <A>(work: (access: Access<Item>) => Promise<A>) =>
      Effect.acquireUseRelease(
        // A busy machine may log in too late.
        Effect.orDie(Effect.retry(Effect.tryPromise(() => open(port)), { times: 10 })),
        (access) => Effect.promise(() => work(access)),
        ({ close }) => Effect.promise(async () => close())
      )
    const url = server.url(port)
    return {
      url: `${url}${url.includes("?") ? "&" : "?"}namespace=app`,
      read: use(({ read }) => read()),
      write: (stored: Stored) =>
        use(async ({ write }) => {
          for (const item of stored) await write(item as Item)
        })
    }
  })
  return { scheme, server, isInstalled: isInstalled(server.program), ttl: 6000, store }
}

export const recordStores: ReadonlyArray<Testbed & { readonly server: Servers.Store }> = [
  testbedOf("s3", Servers.minio, s3),
  testbedOf("dynamodb", Servers.dynalite, dynamodb),
  testbedOf("mongodb", Servers.mongodb, mongodb),
  testbedOf("nats", Servers.nats, nats),
  testbedOf("azblob", Servers.azurite, azure)
]
