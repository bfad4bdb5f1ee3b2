/** As much of etcd's JSON gateway as contending locks use. A real etcd's clock cannot be stopped. */

// oxlint-disable-next-line typescript/no-explicit-any -- as the gateway's JSON
type Json = any

export interface EtcdReply {
  readonly status: number
  readonly body?: string
  /** Streams lines until the returned function is called. */
  readonly follow?: (line: (text: string) => void) => () => void
}

export const etcdDouble = (now: () => number) => {
  const entries = new Map<string, Json>()
  const leases = new Map<string, { readonly TTL: string; renewedAt: number }>()
  const watchers = new Set<{ readonly key: string; readonly line: (text: string) => void }>()
  const deletedAt = new Map<string, number>()
  let revision = 1

  const header = () => ({ cluster_id: "1", revision: String(revision), raft_term: "2" })
  const deletion = () => JSON.stringify({ result: { header: header(), events: [{ type: "DELETE" }] } })
  const refusal = (code: number, message: string) => ({ code, message, error: message })
  const range = ({ key }: Json) => entries.has(key) ? { kvs: [entries.get(key)] } : {}
  const put = ({ ignore_value, key, lease, value }: Json) => {
    const old = entries.get(key)
    revision++
    const create_revision = old?.create_revision ?? String(revision)
    entries.set(key, { key, lease, value: ignore_value ? old.value : value, create_revision })
    return {}
  }
  const remove = ({ key }: Json) => {
    if (!entries.delete(key)) return {}
    deletedAt.set(key, ++revision)
    for (const watcher of watchers) if (watcher.key === key) watcher.line(deletion())
    return {}
  }
  const revoke = (id: string) => {
    for (const entry of entries.values()) if (entry.lease === id) remove(entry)
    return leases.delete(id)
  }
  const fields: Json = { CREATE: "create_revision", LEASE: "lease", VALUE: "value" }
  const isTrue = (test: Json) => (entries.get(test.key)?.[fields[test.target]] ?? "0") === test[fields[test.target]]
  const execute = ({ request_delete_range, request_put, request_range }: Json) => {
    if (request_range) return { response_range: range(request_range) }
    return request_put ? put(request_put) : remove(request_delete_range)
  }

  const calls: Readonly<Record<string, (request: Json) => Json>> = {
    "/v3/kv/range": range,
    "/v3/kv/put": put,
    "/v3/kv/txn": ({ compare = [], failure = [], success = [] }) => {
      const succeeded = compare.every(isTrue)
      return { succeeded, responses: (succeeded ? success : failure).map(execute) }
    },
    "/v3/lease/grant": ({ ID, TTL }) => {
      if (leases.has(ID)) return refusal(9, "etcdserver: lease already exists")
      leases.set(ID, { TTL, renewedAt: now() })
      return { ID, TTL }
    },
    "/v3/lease/keepalive": ({ ID }) => {
      const lease = leases.get(ID)
      if (lease !== undefined) lease.renewedAt = now()
      return { result: { header: header(), TTL: lease?.TTL ?? "0" } }
    },
    "/v3/lease/timetolive": ({ ID }) => ({ TTL: leases.get(ID)?.TTL ?? "-1" }),
    "/v3/lease/revoke": ({ ID }) => revoke(ID) ? {} : refusal(5, "etcdserver: requested lease not found")
  }

  const watch = ({ key, start_revision }: Json): EtcdReply["follow"] => (line) => {
    const watcher = { key, line }
    if ((deletedAt.get(key) ?? -1) >= Number(start_revision)) line(deletion())
    watchers.add(watcher)
    return () => void watchers.delete(watcher)
  }

  return (path: string, body: string): EtcdReply => {
    for (const [id, { renewedAt, TTL }] of leases) if (now() > renewedAt + 1000 * Number(TTL)) revoke(id)
    const request = JSON.parse(body)
    if (path === "/v3/watch") return { status: 200, follow: watch(request.create_request)! }
    const reply = calls[path]!(request)
    return { status: reply.code ? 400 : 200, body: JSON.stringify({ ...reply, header: header() }) }
  }
}
