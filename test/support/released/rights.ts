/**
 * The access rules that each version's pages recommended when it was released. Users do not change a rule when they
 * upgrade, so later versions must work under it.
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs"
import * as path from "node:path"
import { released } from "./versions.ts"

const file = "rights.json"

const json = /(?<=\n## Permissions\n[^#]*```json\n)[^`]*/

const rules = {
  redis: { layer: "Redis", rule: /^ACL SETUSER .*$/m },
  redlock: { layer: "Redlock", rule: /^ACL SETUSER .*$/m },
  etcd: { layer: "Etcd", rule: /^etcdctl role grant-permission .*$/m },
  sql: { layer: "Sql", rule: /A user needs `[^.]*\./ },
  kubernetes: { layer: "Kubernetes", rule: /^apiVersion: rbac.*\nkind: Role\n(?:.+\n)*? *verbs: .*$/m },
  gcs: { layer: "Gcs", rule: /`storage\.objects\.[a-z]+`(?:, `\.[a-z]+`)*/ },
  s3: { layer: "S3", rule: json },
  dynamodb: { layer: "DynamoDb", rule: json },
  mongodb: { layer: "MongoDb", rule: json },
  nats: { layer: "Nats", rule: json },
  "azure-blob": { layer: "AzureBlob", rule: /signature with the permissions `\w+`/ }
} as const

/** The name of a page of `docs/backends` that has a rule. */
export type Page = keyof typeof rules

/** The text of each page's rule. A backend that the version lacks has none. */
export type Rights = { readonly [page in Page]?: string }

/** The rules of the pages of a checkout. */
export const rightsOf = (checkout: string): Rights =>
  Object.fromEntries(
    Object.entries(rules).flatMap(([name, { layer, rule }]) => {
      if (!existsSync(path.join(checkout, `src/layers/${layer}.ts`))) return []
      const page = path.join(checkout, `docs/backends/${name}.md`)
      const [found] = rule.exec(existsSync(page) ? readFileSync(page, "utf8") : "") ?? []
      if (found === undefined) throw new Error(`${page} has no access rule that can be found: it should match ${rule}`)
      return [[name, found]]
    })
  )

/** Keeps the rules of the pages of a checkout in `folder`, as `rights.json`. */
export const freeze = (checkout: string, folder: string): void => {
  const rights = rightsOf(checkout)
  mkdirSync(folder, { recursive: true })
  writeFileSync(path.join(folder, file), `${JSON.stringify(rights, undefined, 2)}\n`)
}

/** The saved rules of each released version. */
export const frozen: ReadonlyArray<readonly [version: string, rights: Rights]> = released(file).map((
  [version, folder]
) => [
  version,
  JSON.parse(readFileSync(path.join(folder, file), "utf8"))
])
