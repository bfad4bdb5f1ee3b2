/** The defaults, limits and versions on the pages of SQL and the five stores. */
import { Duration } from "effect"
import { dateResolution } from "../../../../src/backends/records/clients/requests.ts"
import * as RecordParts from "../../../../src/backends/records/parts.ts"
import * as PartList from "../../../../src/backends/sql/partList.ts"
import { mostChanged, mostMembers } from "../../../../src/backends/sql/partStatements.ts"
import { reservedFor } from "../../../../src/backends/support/freePermits.ts"
import { facts, lowestVersionOf, numberIn, textIn } from "../facts.ts"

const millisIn = (file: string, pattern: RegExp) => () => Duration.millis(numberIn(`src/layers/${file}`, pattern)())
const inSql = (file: string, pattern: RegExp) => () => textIn(`src/backends/sql/${file}`, pattern)

const shortestTtl = /The shortest `ttl` is (\d+ \w+)/
const holders = /at most (\d+) holders/

facts("docs/backends/sql.md", [
  [shortestTtl, millisIn("Sql.ts", /const minTtl = (\d+)/)],
  [holders, PartList.maxHolders],
  [/list has (\d+) KiB/, PartList.maxLengthWithMetadata / 1024],
  [/Up to (\d+) callers/, mostMembers],
  [/On SQLite, (\d+) share/, mostChanged("sqlite")],
  [/keeps its place for (\d+ seconds)/, Duration.millis(reservedFor)],
  [/`table` defaults to `"(\w+)"`/, inSql("table.ts", /given: unknown = "(\w+)"/)],
  [/at least (\d+ seconds) \(`idleLimit`\)/, millisIn("../backends/sql/guardStatements.ts", /greatest\((\d+), /)],
  [/MySQL ([\d.]+),/, inSql("mysql.ts", /MySQL ([\d.]+) and/)],
  [/MariaDB ([\d.]+) or/, inSql("mysql.ts", /MariaDB ([\d.]+), or newer/)],
  [/SQLite ([\d.]+), or newer/, inSql("sqlite.ts", /SQLite ([\d.]+) or newer/)]
])

const stores = { s3: "S3", dynamodb: "DynamoDb", mongodb: "MongoDb", nats: "Nats", "azure-blob": "AzureBlob" }

for (const [page, layer] of Object.entries(stores)) {
  facts(`docs/backends/${page}.md`, [
    [shortestTtl, millisIn(`${layer}.ts`, /minTtl: (\d+)/)],
    [holders, RecordParts.maxHolders]
  ])
}

// HTTP dates are truncated to seconds, which adds one to the margin that is subtracted from an age.
const late = /up to (\d+ seconds) after the `ttl`/
const lateBy = Duration.millis(dateResolution + 1000)

facts("docs/backends/s3.md", [[late, lateBy], [/an SDK before (\d+\.\d+)/, lowestVersionOf("@aws-sdk/client-s3")]])
facts("docs/backends/azure-blob.md", [[late, lateBy]])
facts("docs/backends/mongodb.md", [
  [/creates the collection `(\w+)`/, () => textIn("src/layers/MongoDb.ts", /collection: name = "(\w+)"/)]
])
facts("docs/backends/nats.md", [
  [/writes the key `([\w-]+)`/, () => textIn("src/layers/Nats.ts", /clockKey = "([\w-]+)"/)],
  [/values of ([\d,]+) bytes/, numberIn("src/backends/records/parts.ts", /stays below ([\d,]+) bytes/)]
])
