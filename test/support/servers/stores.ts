/**
 * The servers of S3, DynamoDB, MongoDB, NATS and Azure Blob Storage, each with a bucket or table for locks.
 *
 * On MongoDB, NATS and Azurite the locks have just the rights that their page names. Every client gets a loopback endpoint and
 * made-up credentials, and no server reports to its makers.
 */
import { Effect, Schedule, type Scope } from "effect"
import { execFileSync } from "node:child_process"
import { createHmac } from "node:crypto"
import { readFileSync, writeFileSync } from "node:fs"
import { devNull } from "node:os"
import * as path from "node:path"
import { sized } from "../size.ts"
import { inRealTime } from "../until.ts"
import { freePort, isInstalled, pathOf, type ServerProcess, serverProcess } from "./ServerProcess.ts"
import { tcpAnswer } from "./tcpAnswer.ts"

export interface Store {
  readonly name: string
  readonly program: string
  /** The name of its backend, and of its page. */
  readonly backend: string
  /** Whether confirmed writes survive a kill. */
  readonly isDurable: boolean
  /** How many milliseconds after its ttl a lease may end, as its page says. */
  readonly lateBy: number
  readonly start: Effect.Effect<ServerProcess, never, Scope.Scope>
  readonly url: (port: number, password?: string) => string
  /** The environment variables that its page's first program reads. */
  readonly env: (port: number) => Readonly<Record<string, string>>
}

export const user = "tester"
export const secret = "canary/s3cr3t"

const host = "127.0.0.1"
const login = (password = secret) => `${user}:${encodeURIComponent(password)}`

export const pageOf = (backend: string): string =>
  readFileSync(path.join(import.meta.dirname, `../../../docs/backends/${backend}.md`), "utf8")

export const rightsOf = (backend: string) => JSON.parse(/## Permissions[^]*?```json([^`]*)/.exec(pageOf(backend))![1]!)

const speaksHttp = (port: number) =>
  Effect.map(tcpAnswer(port, "GET / HTTP/1.0\r\n\r\n"), (answer) => /^HTTP\S+ [234]/.test(answer))

/** A server listens some time before it can do its work. */
const prepared = (prepare: (port: number) => Promise<unknown>) => (start: Store["start"]) =>
  Effect.tap(
    start,
    ({ port }) =>
      Effect.retry(Effect.tryPromise(() => prepare(port)), { schedule: Schedule.spaced(200), times: 300 }).pipe(
        Effect.orDie,
        inRealTime
      )
  )

// -----------------------------------------------------------------------------
// AWS
// -----------------------------------------------------------------------------

// Keeps the SDK from looking for this machine's credentials, here and in child processes.
Object.assign(process.env, {
  AWS_EC2_METADATA_DISABLED: "true",
  AWS_CONFIG_FILE: devNull,
  AWS_SHARED_CREDENTIALS_FILE: devNull
})

export const awsOptions = (port: number) => ({
  endpoint: `http://${host}:${port}`,
  region: "us-east-1",
  credentials: { accessKeyId: user, secretAccessKey: secret }
})

const aws = (backend: string, place: string) => ({
  backend,
  lateBy: 3000,
  url: (port: number, password?: string) =>
    `${backend}://${login(password)}@${place}?region=us-east-1&endpoint=http://${host}:${port}`,
  env: (port: number) => ({
    AWS_ENDPOINT_URL: `http://${host}:${port}`,
    AWS_REGION: "us-east-1",
    AWS_PROFILE: "",
    AWS_ACCESS_KEY_ID: user,
    AWS_SECRET_ACCESS_KEY: secret,
    LOCK_BUCKET: "my-locks",
    LOCK_TABLE: "locks"
  })
})

const withBucket = prepared(async (port) => {
  const client = new (await import("@aws-sdk/client-s3")).S3(awsOptions(port))
  const Bucket = "my-locks"
  await client.headBucket({ Bucket }).catch(() => client.createBucket({ Bucket }))
    // A new SeaweedFS takes many seconds over its first concurrent writes.
    .then(() => Promise.all([..."01234567"].map((Key) => client.putObject({ Bucket, Key, Body: "ready" }))))
    .finally(() => client.destroy())
})

/** Each pool is a folder, or several such as `a{1...4}`. */
export const minioServer = (...pools: ReadonlyArray<string>) =>
  serverProcess({
    name: "minio",
    command: ({ port }) => ["minio", "server", "--certs-dir", "certs", "--address", `${host}:${port}`, ...pools],
    env: {
      MINIO_UPDATE: "off",
      MINIO_CALLHOME_ENABLE: "off",
      MINIO_BROWSER: "off",
      // Folders count as drives.
      MINIO_CI_CD: "on",
      MINIO_ROOT_USER: user,
      MINIO_ROOT_PASSWORD: secret
    },
    answers: speaksHttp
  }).pipe(withBucket)

export const minio: Store = {
  name: "minio",
  program: "minio",
  isDurable: true,
  ...aws("s3", "my-locks/locks/"),
  start: minioServer("data")
}

const weedPorts = ["master", "volume", "filer"].flatMap((part) => [`${part}.port`, `${part}.port.grpc`])

export const seaweedfs: Store = {
  name: "seaweedfs",
  program: "weed",
  isDurable: false,
  ...aws("s3", "my-locks/locks/"),
  start: Effect.flatMap(
    Effect.forEach([...weedPorts, "s3.port.grpc"], (flag) => Effect.map(freePort, (port) => `-${flag}=${port}`)),
    (ports) =>
      serverProcess({
        name: "seaweedfs",
        command: ({ directory, port }) => [
          "weed",

          "-logtostderr",
          "server",
          `-dir=${directory}`,
          `-ip=${host}`,
          `-ip.bind=${host}`,
          "-master.telemetry=false",
          "-filer",
          "-s3",
          `-s3.port=${port}`,
          "-s3.port.iceberg=0",
          ...ports,
          "-filer.localSocket=filer.sock",
          "-s3.localSocket=s3.sock",
          "-volume.max=200",
          "-master.volumeSizeLimitMB=16"
        ],
        env: { AWS_ACCESS_KEY_ID: user, AWS_SECRET_ACCESS_KEY: secret },
        answers: speaksHttp
      })
  ).pipe(withBucket)
}

export const createTable = async (port: number, TableName: string, AttributeName = "name") => {
  const client = new (await import("@aws-sdk/client-dynamodb")).DynamoDB(awsOptions(port))
  try {
    await client.createTable({
      TableName,
      AttributeDefinitions: [{ AttributeName, AttributeType: "S" }],
      KeySchema: [{ AttributeName, KeyType: "HASH" }],
      BillingMode: "PAY_PER_REQUEST"
    })
    while ((await client.describeTable({ TableName })).Table?.TableStatus !== "ACTIVE") continue
  } finally {
    client.destroy()
  }
}

export const dynalite: Store = {
  name: "dynalite",
  program: "dynalite",
  isDurable: false,
  ...aws("dynamodb", "locks"),
  start: serverProcess({
    name: "dynalite",
    command: ({ port }) => [process.execPath, path.join(import.meta.dirname, "dynaliteProcess.ts"), host, String(port)],
    answers: speaksHttp
  }).pipe(prepared((port) => createTable(port, "locks")))
}

// -----------------------------------------------------------------------------
// MongoDB
// -----------------------------------------------------------------------------

export const mongoAdmin = (port: number) => `mongodb://admin:admin@${host}:${port}/?directConnection=true`

export const mongoCommand = async (url: string, database: string, command: object) => {
  const client = new (await import("mongodb")).MongoClient(url)
  return client.db(database).command(command).finally(() => client.close())
}

// Before there is a user, a local client may set the server up.
export const mongoLocal = (port: number) => `mongodb://${host}:${port}/?directConnection=true`
const mongoSetUp = (command: (port: number) => object) =>
  prepared((port) => mongoCommand(mongoLocal(port), "admin", command(port)))

/** A member of a replica set that is not initiated yet. */
export const mongoServer = (...args: ReadonlyArray<string>) =>
  serverProcess({
    name: "mongodb",
    command: ({ directory, port }) => {
      writeFileSync(path.join(directory, "key"), "membersonly", { mode: 0o600 })
      return [
        "mongod",
        "--bind_ip",
        host,
        "--port",
        String(port),
        "--nounixsocket",
        "--dbpath",
        directory,
        ...args,
        "--replSet",
        "locks",
        "--oplogSize",
        "64",
        "--wiredTigerCacheSizeGB",
        "0.25",
        "--quiet"
      ]
    },
    answers: (port) =>
      Effect.isSuccess(
        Effect.tryPromise(() => mongoCommand(`${mongoLocal(port)}&serverSelectionTimeoutMS=1000`, "admin", { ping: 1 }))
      )
  })

export const mongodb: Store = {
  name: "mongodb",
  program: "mongod",
  backend: "mongodb",
  isDurable: true,
  lateBy: 0,
  start: mongoServer("--keyFile", "key", "--setParameter", "enableTestCommands=1").pipe(
    mongoSetUp((port) => ({ replSetInitiate: { _id: "locks", members: [{ _id: 0, host: `${host}:${port}` }] } })),
    mongoSetUp(() => ({ createUser: "admin", pwd: "admin", roles: ["root"] })),
    prepared((port) => mongoCommand(mongoAdmin(port), "app", rightsOf("mongodb"))),
    prepared((port) => mongoCommand(mongoAdmin(port), "app", { createUser: user, pwd: secret, roles: ["locks"] }))
  ),
  url: (port, password) => `mongodb://${login(password)}@${host}:${port}/app?directConnection=true`,
  env: (port) => ({ MONGODB_URL: mongodb.url(port) })
}

// -----------------------------------------------------------------------------
// NATS
// -----------------------------------------------------------------------------

export const natsAdmin = (port: number) => ({ servers: `${host}:${port}`, user: "admin", pass: "admin" })

/** With more settings of the server. */
export const natsServer = (settings: object, hasJetStream = true) =>
  serverProcess({
    name: "nats",
    command: ({ directory, port }) => {
      const users = [{ user: "admin", password: "admin" }, { user, password: secret, permissions: rightsOf("nats") }]
      writeFileSync(
        path.join(directory, "nats.conf"),
        JSON.stringify({ authorization: { users }, ...settings }, null, 2)
      )
      const storage = hasJetStream ? ["-js", "-sd", directory] : []
      return ["nats-server", "-c", "nats.conf", "-a", host, "-p", String(port), ...storage]
    },
    answers: (port) => Effect.map(tcpAnswer(port, ""), (answer) => answer.startsWith("INFO"))
  })

/** Makes a bucket, if it is missing, and returns the name of its leader. */
export const natsBucket = async (port: number, name: string, replicas = 1, tls?: object) => {
  const connection = await (await import("@nats-io/transport-node")).connect({
    ...natsAdmin(port),
    ...(tls && { tls })
  })
  try {
    const buckets = new (await import("@nats-io/kv")).Kvm(connection as never)
    // The page's rights allow no direct read, so a lock that tried one would fail.
    const bucket = await buckets.create(name, { allow_direct: true, replicas })
    return (await bucket.status()).streamInfo.cluster?.leader
  } finally {
    await connection.close()
  }
}

// Needed at both ends of a leaf node's connection.
const passesJetStreamOn = { default_js_domain: { $G: "" } }

/** Three servers `s0` to `s2` with the bucket `locks` on all of them. A leaf node connects to the first at `leafPort`. */
export const natsCluster = Effect.gen(function*() {
  const [leafPort, ...ports] = yield* Effect.all([freePort, freePort, freePort, freePort])
  const routes = ports.map((port) => `nats://${host}:${port}`)
  const servers = yield* Effect.forEach(ports, (port, index) =>
    natsServer({
      server_name: `s${index}`,
      cluster: { name: "c", listen: `${host}:${port}`, routes },
      ...(index === 0 && { leafnodes: { listen: `${host}:${leafPort}` }, ...passesJetStreamOn })
    }))
  yield* prepared((port) => natsBucket(port, "locks", 3))(Effect.succeed(servers[0]!))
  return { leafPort, servers }
})

/** The server of that cluster that leads the bucket, once there is one. */
export const natsLeader = (servers: ReadonlyArray<ServerProcess>): Effect.Effect<ServerProcess> =>
  Effect.firstSuccessOf(
    servers.map(({ port }) => Effect.tryPromise(async () => servers[Number((await natsBucket(port, "locks", 3))![1])]!))
  ).pipe(Effect.retry(Schedule.spaced(200)), Effect.orDie, inRealTime)

/** A leaf node of that cluster, which passes JetStream's requests on. */
export const natsLeaf = (leafPort: number) =>
  natsServer({
    leafnodes: { remotes: [{ url: `nats://admin:admin@${host}:${leafPort}` }] },
    ...passesJetStreamOn
  }, false)

/** Whether the machine's NATS is one whose replicated buckets are refused. */
export const isOldNats = (): boolean =>
  /v2\.9\.(1?\d|20)\b/.test(execFileSync(pathOf("nats-server"), ["-v"], { encoding: "utf8" }))

export const nats: Store = {
  name: "nats",
  program: "nats-server",
  backend: "nats",
  isDurable: true,
  lateBy: 0,
  start: natsServer({}).pipe(prepared((port) => natsBucket(port, "locks"))),
  url: (port, password) => `nats://${login(password)}@${host}:${port}/locks`,
  env: (port) => ({ NATS_URL: `nats://${host}:${port}`, NATS_USER: user, NATS_PASSWORD: secret })
}

// -----------------------------------------------------------------------------
// Azure
// -----------------------------------------------------------------------------

export const azureAdmin = (port: number) =>
  `DefaultEndpointsProtocol=http;AccountName=${user};AccountKey=${
    btoa(secret)
  };BlobEndpoint=http://${host}:${port}/${user}`

/** A shared access signature for the container. */
const azureSigned = (port: number, password = secret) => {
  const sp = [..."rwdl"].filter((right) => /permissions `(\w+)`/.exec(pageOf("azure-blob"))![1]!.includes(right)).join(
    ""
  )
  const [sv, se] = ["2015-04-05", "2999-01-01T00:00:00Z"]
  const signed = [sp, "", se, `/blob/${user}/locks`, "", "", "", sv, "", "", "", "", ""].join("\n")
  const query = new URLSearchParams({
    sv,
    se,
    sr: "c",
    sp,
    sig: createHmac("sha256", password).update(signed).digest("base64")
  })
  return `BlobEndpoint=http://${host}:${port}/${user};SharedAccessSignature=${query}`
}

export const azurite: Store = {
  name: "azurite",
  program: "azurite-blob",
  backend: "azure-blob",
  isDurable: false,
  lateBy: 3000,
  start: serverProcess({
    name: "azurite",
    command: ({ port }) => [
      "azurite-blob",
      "--blobHost",
      host,
      "--blobPort",
      String(port),
      "--disableTelemetry",
      "--inMemoryPersistence",
      "--skipApiVersionCheck",
      "--silent"
    ],
    env: { AZURITE_ACCOUNTS: `${user}:${btoa(secret)}`, APPLICATION_INSIGHTS_NO_STATSBEAT: "true" },
    answers: (port) => Effect.map(tcpAnswer(port, `GET / HTTP/1.0\r\nHost: ${host}\r\n\r\n`), (answer) => answer !== "")
  }).pipe(prepared(async (port) => {
    const { BlobServiceClient } = await import("@azure/storage-blob")
    await BlobServiceClient.fromConnectionString(azureAdmin(port)).createContainer("locks")
  })),
  url: (port, password) => `azblob://locks/app/?connectionString=${encodeURIComponent(azureSigned(port, password))}`,
  env: (port) => ({ AZURE_STORAGE_CONNECTION_STRING: azureAdmin(port) })
}

export const stores: ReadonlyArray<Store> = [minio, seaweedfs, dynalite, mongodb, nats, azurite]

/** All stores, or those that a variable such as `EFFECT_LOCK_STORES=minio,nats` names. */
export const chosenStores: ReadonlyArray<Store> = stores.filter(({ name }) =>
  process.env["EFFECT_LOCK_STORES"]?.split(",").includes(name) ?? true
)

/** The chosen stores that are installed. */
export const presentStores: ReadonlyArray<Store> = chosenStores.filter(({ program }) => isInstalled(program))

/** The servers of the conformance tests: one for each backend, and at full size a second one for S3. */
export const conformanceStores: ReadonlyArray<Store> = sized({
  whole: stores,
  sample: stores.filter((store) => store !== seaweedfs)
})
