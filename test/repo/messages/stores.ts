/** The messages of S3, DynamoDB, MongoDB, NATS and Azure Blob Storage for wrong options and failing servers. */
import { ConfigProvider, Duration, Effect, type Scope } from "effect"
import * as AzureBlob from "effect-lock/layers/AzureBlob"
import * as DynamoDb from "effect-lock/layers/DynamoDb"
import * as MongoDb from "effect-lock/layers/MongoDb"
import * as Nats from "effect-lock/layers/Nats"
import * as S3 from "effect-lock/layers/S3"
import { answering, backendAt, type Made, reported, table } from "../../support/backends/storeLocks.ts"
import { closedPort } from "../../support/servers/closedPort.ts"
import { server } from "../../support/servers/connectionFailures.ts"
import {
  awsOptions,
  azureAdmin,
  azurite,
  dynalite,
  minio,
  mongodb,
  nats,
  type Store
} from "../../support/servers/stores.ts"
import { key, type Section } from "./Section.ts"

// Calls the backend directly, because the core would keep retrying a busy server.
const inspectDirectly = (made: Made, millis = 60_000) =>
  reported(
    Effect.as(Effect.flatMap(made, ({ inspect }) => inspect({ key, budget: Duration.millis(millis) })), "answered")
  )

const section = (store: Store, cases: (closed: number) => Readonly<Record<string, Made>>) =>
  Effect.gen(function*() {
    const closed = yield* closedPort
    // MongoDB's driver waits for a server. On a slow machine the call ends before the driver has said why there is none.
    const absent = yield* inspectDirectly(backendAt(store.url(closed)), store === mongodb ? 1500 : 60_000).pipe(
      Effect.repeat({ until: (messages) => messages.includes("ECONNREFUSED"), times: 20 })
    )
    // On a slow machine NATS' driver gives up connecting before the stub server has answered.
    const retried = (made: Made) =>
      Effect.repeat(inspectDirectly(made), { while: (messages) => messages.includes("TimeoutError"), times: 20 })
    const messages = yield* Effect.forEach(
      Object.entries(cases(closed)),
      ([situation, made]) => Effect.map(retried(made), (messages) => [situation, messages] as const)
    )
    return [["no server listens", absent] as const, ...messages]
  })

const answers = (store: Store, status: number, body: string, headers: Record<string, string> = {}): Made =>
  Effect.flatMap(
    answering((response) => response.writeHead(status, { "content-length": body.length, ...headers }).end(body)),
    (port) => backendAt(store.url(port))
  )

const xml = (store: Store, status: number, code: string, message = "") =>
  answers(store, status, `<Error><Code>${code}</Code><Message>${message} s3cr3t</Message></Error>`, {
    "content-type": "application/xml"
  })

const dynamo = (type: string) => answers(dynalite, 400, JSON.stringify({ __type: `aws#${type}`, message: "s3cr3t" }))

const failing = (name: string, message = "", httpStatusCode?: number) => () =>
  Promise.reject(Object.assign(new Error(`${message} s3cr3t`), { name, $metadata: { httpStatusCode } }))

export const stores: Readonly<Record<string, Effect.Effect<Section, never, Scope.Scope>>> = {
  s3: section(minio, (closed) => {
    const right = { bucket: "locks", options: awsOptions(closed) }
    const withOptions = (more: object) => S3.make({ ...right, options: { ...right.options, ...more } })
    return {
      "the bucket is a URL": S3.make({ ...right, bucket: "s3://key:s3cr3t@locks" }),
      "the prefix leaves its folder": S3.make({ ...right, objectPrefix: "a/../" }),
      "both client and options are given": S3.make({ ...right, client: {} as never }),
      "the endpoint has no scheme": withOptions({ endpoint: `127.0.0.1:${closed}` }),
      "there is no region": withOptions({ region: failing("Error") }),
      "there are no credentials": withOptions({ credentials: failing("CredentialsProviderError") }),
      "the SSO login has expired": withOptions({ credentials: failing("CredentialsProviderError", "aws sso login") }),
      "the role does not trust the pod": withOptions({
        credentials: failing("AccessDenied", "Not authorized to perform sts:AssumeRoleWithWebIdentity", 403)
      }),
      "the role may not be assumed": withOptions({
        credentials: failing("AccessDenied", "User: a is not authorized to perform: sts:AssumeRole", 403)
      }),
      "a permission is missing": xml(minio, 403, "AccessDenied"),
      "the KMS key is missing": xml(minio, 400, "KMS.NotFoundException"),
      "the KMS key is disabled": xml(minio, 400, "KMS.DisabledException"),
      "the KMS key is forbidden": xml(minio, 403, "AccessDenied", "User: a is not authorized to perform: kms:Decrypt"),
      "the bucket is missing": xml(minio, 404, "NoSuchBucket"),
      "the bucket is in another region": xml(minio, 301, "PermanentRedirect"),
      "the service has no conditional writes": xml(minio, 501, "NotImplemented"),
      "the service is an old SeaweedFS": answers(minio, 200, "{}", { server: "SeaweedFS 30GB 4.09" }),
      "the object is a replica": answers(minio, 200, "{}", { "x-amz-replication-status": "REPLICA" }),
      "the object expires": answers(minio, 200, "{}", { "x-amz-expiration": "expiry-date=\"\"" })
    }
  }),
  dynamodb: section(dynalite, (closed) => ({
    "no table is named": DynamoDb.make({ options: awsOptions(closed) } as never),
    "the table is missing": dynamo("ResourceNotFoundException"),
    "a permission is missing": dynamo("AccessDeniedException"),
    "another region writes the item": dynamo("ReplicatedWriteConflictException"),
    "the table has the wrong key": answers(dynalite, 200, JSON.stringify({ Table: { ...table, KeySchema: [] } })),
    "the table is global": answers(dynalite, 200, JSON.stringify({ Table: { ...table, Replicas: [{}] } })),
    "the endpoint is a web site": answers(dynalite, 200, "<html>")
  })),
  mongodb: section(mongodb, (closed) => ({
    "there is no URL": MongoDb.make({}),
    "the URL is for another kind of server": MongoDb.make({ url: nats.url(closed) }),
    "the password is not encoded": MongoDb.make({ url: `mongodb://u:s3cr3t:%@127.0.0.1:${closed}` }),
    "it is a system collection": MongoDb.make({ url: mongodb.url(closed), collection: "system.users" })
  })),
  nats: section(nats, (closed) => ({
    "the bucket has a dot": backendAt(`${nats.url(closed)}.a`),
    "no server is named": Nats.make({ bucket: "locks" }),
    "the password is wrong": Effect.flatMap(
      server((socket) =>
        socket.once("data", () => socket.write("-ERR 'Authorization Violation'\r\n")).write(
          "INFO {\"version\":\"2.10.0\"}\r\n"
        )
      ),
      ({ port }) => backendAt(nats.url(port))
    )
  })),
  "azure-blob": section(azurite, (closed) => ({
    "the container has capitals": AzureBlob.make({ container: "Locks", connectionString: azureAdmin(closed) }),
    "the connection string is incomplete": AzureBlob.make({
      container: "locks",
      connectionString: "AccountKey=s3cr3t"
    }),
    "a URL has no connection string": Effect.provideService(
      backendAt("azblob://locks"),
      ConfigProvider.ConfigProvider,
      ConfigProvider.fromUnknown({})
    ),
    "the endpoint is the secondary one": AzureBlob.make({
      container: "locks",
      connectionString: `${azureAdmin(closed)}-secondary`
    }),
    "a permission is missing": xml(azurite, 403, "AuthorizationPermissionMismatch"),
    "the container is missing": xml(azurite, 404, "ContainerNotFound"),
    "the blob is archived": xml(azurite, 409, "BlobArchived"),
    "the blob is written during a read": xml(azurite, 409, "BlobModifiedWhileReading"),
    "the service is busy": xml(azurite, 503, "ServerBusy")
  }))
}
