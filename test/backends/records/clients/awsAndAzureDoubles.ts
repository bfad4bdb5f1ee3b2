/** Stand-ins for S3, Azure Blob Storage and DynamoDB, on loopback, whose answers a test can change. */
import { Effect } from "effect"
import { createHash } from "node:crypto"
import type { IncomingHttpHeaders } from "node:http"
import { answering, table } from "../../../support/backends/storeLocks.ts"

export interface ReceivedRequest {
  readonly method: string
  /** Of the object, without its bucket. `""` in a listing. */
  readonly name: string
  readonly query: URLSearchParams
  readonly headers: IncomingHttpHeaders
}

export type Refusal = readonly [status: number, code: string]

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
    const fail = (...[status, code]: Refusal) => xml(status, `<Error><Code>${code}</Code></Error>`)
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
    if (refusal !== undefined) return json(refusal[0], { __type: `aws#${refusal[1]}` })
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
