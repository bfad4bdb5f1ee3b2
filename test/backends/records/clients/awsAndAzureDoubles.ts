/** Stand-ins for S3, Azure Blob Storage, DynamoDB and STS, on loopback, whose answers a test can change. */
import { Effect } from "effect"
import { createHash } from "node:crypto"
import { writeFileSync } from "node:fs"
import type { IncomingHttpHeaders } from "node:http"
import { answering, table } from "../../../support/backends/storeLocks.ts"
import { folder } from "../../../support/commandLine.ts"
import { withVariables } from "../../../support/servers/variables.ts"

export interface ReceivedRequest {
  readonly method: string
  /** Of the object, without its bucket. `""` in a listing. */
  readonly name: string
  readonly query: URLSearchParams
  readonly headers: IncomingHttpHeaders
}

export type Refusal = readonly [status: number, code: string, message?: string]

/** A bucket `my-locks` or a container `locks`. A page of its listing has `pageSize` objects. */
export const bucket = Effect.fnUntraced(function*(kind: "s3" | "azure" = "s3") {
  const self = {
    objects: new Map<string, { readonly text: string; readonly etag: string }>(),
    received: [] as Array<ReceivedRequest>,
    pageSize: 1000,
    refuse: (() => undefined) as (received: ReceivedRequest) => Refusal | undefined,
    /** Whether `If-Match` lets a write through. `etag` has no quotes. */
    matches: (header: string, etag: string): boolean => header === `"${etag}"`
  }
  const port = yield* answering((response, { headers, method = "", url = "" }, body) => {
    const { pathname, searchParams: query } = new URL(url, "http://127.0.0.1")
    const name = decodeURIComponent(pathname.split("/").slice(kind === "s3" ? 2 : 3).join("/"))
    const xml = (status: number, text: string) =>
      void response.writeHead(status, { "content-type": "application/xml" }).end(text)
    const fail = (...refusal: Refusal) => xml(refusal[0], xmlError(refusal))
    self.received.push({ method, name, query, headers })
    const refusal = self.refuse(self.received.at(-1)!)
    if (refusal !== undefined) return fail(...refusal)
    if (name === "") {
      const all = [...self.objects.keys()].filter((name) => name.startsWith(query.get("prefix") ?? "")).sort()
      const from = Number(query.get("continuation-token") ?? query.get("marker"))
      const to = from + self.pageSize
      return xml(200, listings[kind](all.slice(from, to), to < all.length ? `${to}` : ""))
    }
    const found = self.objects.get(name)
    if (method === "GET") {
      if (found === undefined) return fail(404, kind === "s3" ? "NoSuchKey" : "BlobNotFound")
      const known = { etag: `"${found.etag}"`, "last-modified": new Date().toUTCString() }
      return void response.writeHead(200, { ...known, "content-length": Buffer.byteLength(found.text) }).end(found.text)
    }
    const ifMatch = headers["if-match"]
    const isMet = ifMatch === undefined ? found === undefined : found !== undefined && self.matches(ifMatch, found.etag)
    if (!isMet) return fail(412, kind === "s3" ? "PreconditionFailed" : "ConditionNotMet")
    const etag = createHash("md5").update(body).digest("hex")
    self.objects.set(name, { text: body, etag })
    response.writeHead(kind === "s3" ? 200 : 201, { etag: `"${etag}"` }).end()
  })
  return Object.assign(self, { port })
})

const xmlError = ([, code, message]: Refusal) =>
  `<Error><Code>${code}</Code>${message === undefined ? "" : `<Message>${message}</Message>`}</Error>`

const listings = {
  s3: (names: ReadonlyArray<string>, next: string) =>
    `<ListBucketResult><Name>my-locks</Name>${names.map((name) => `<Contents><Key>${name}</Key></Contents>`).join("")}${
      next && `<NextContinuationToken>${next}</NextContinuationToken>`
    }</ListBucketResult>`,
  azure: (names: ReadonlyArray<string>, next: string) =>
    `<EnumerationResults><Blobs>${
      names.map((name) => `<Blob><Name>${name}</Name><Properties/></Blob>`).join("")
    }</Blobs><NextMarker>${next}</NextMarker></EnumerationResults>`
}

/** A table of DynamoDB. `describe` adds to its description. */
export const dynamoTable = Effect.fnUntraced(function*() {
  const items = new Map<string, { readonly version: { readonly S: string } }>()
  const self = {
    received: [] as Array<ReceivedRequest>,
    refuse: (() => undefined) as (received: ReceivedRequest) => Refusal | undefined,
    describe: (() => ({})) as (received: ReceivedRequest) => object
  }
  const port = yield* answering((response, { headers }, body) => {
    const { ExpressionAttributeValues: values, Item, Key } = JSON.parse(body)
    const name: string = (Item ?? Key)?.name.S ?? ""
    const received = {
      method: String(headers["x-amz-target"]).split(".")[1]!,
      name,
      query: new URLSearchParams(),
      headers
    }
    const json = (status: number, answer: object) => void response.writeHead(status).end(JSON.stringify(answer))
    self.received.push(received)
    const refusal = self.refuse(received)
    if (refusal !== undefined) return json(refusal[0], { __type: `aws#${refusal[1]}`, message: refusal[2] })
    if (received.method === "DescribeTable") return json(200, { Table: { ...table, ...self.describe(received) } })
    if (received.method === "GetItem") return json(200, { Item: items.get(name) })
    if (items.get(name)?.version.S !== values?.[":version"].S) {
      return json(400, { __type: "aws#ConditionalCheckFailedException" })
    }
    items.set(name, Item)
    json(200, {})
  })
  return Object.assign(self, { port })
})

/** STS, and the environment of a pod that gets its credentials there. */
export const webIdentity = Effect.fnUntraced(function*() {
  const self = { requests: 0, isSilent: (): boolean => false, refusal: undefined as Refusal | undefined }
  const port = yield* answering((response) => {
    self.requests++
    if (self.isSilent()) return
    const tag = (name: string, text: string) => `<${name}>${text}</${name}>`
    response.setHeader("content-type", "text/xml")
    if (self.refusal !== undefined) {
      return void response.writeHead(self.refusal[0]).end(tag("ErrorResponse", xmlError(self.refusal)))
    }
    const keys = ["AccessKeyId", "SecretAccessKey", "SessionToken"].map((name) => tag(name, "madeup")).join("")
    const credentials = tag("Credentials", keys + tag("Expiration", new Date(Date.now() + 3_600_000).toISOString()))
    response.end(tag("AssumeRoleWithWebIdentityResponse", tag("AssumeRoleWithWebIdentityResult", credentials)))
  })
  const tokenFile = `${yield* folder}/token`
  writeFileSync(tokenFile, "made-up")
  yield* withVariables({
    AWS_ACCESS_KEY_ID: undefined,
    AWS_PROFILE: undefined,
    AWS_ENDPOINT_URL_STS: `http://127.0.0.1:${port}`,
    AWS_ROLE_ARN: "arn:aws:iam::111122223333:role/locks",
    AWS_WEB_IDENTITY_TOKEN_FILE: tokenFile
  })
  return self
})
