/**
 * The programs of the SQLite child process, and of the worker thread that relays messages to it.
 *
 * They are text, because a user's bundle would lack their files, and a bundler would rewrite their functions.
 */

/** A request to the child. */
export type Request =
  | { readonly type: "Run"; readonly file: File; readonly statement: Statement }
  | { readonly type: "Close"; readonly file: File }
  | { readonly type: "Exit" }

/** One connection. Each request describes it in full, so that a new child can open it again. */
export interface File {
  readonly id: number
  readonly path: string
  /** How many milliseconds a statement waits for another writer. */
  readonly busyTimeout: number
  /** The file's inode at the first successful statement. */
  readonly inode: string | undefined
}

export interface Statement {
  readonly text: string
  readonly params: ReadonlyArray<unknown>
  /** Whether to keep the statement prepared. */
  readonly isCached: boolean
}

export type Reply =
  | { readonly type: "Rows"; readonly rows: ReadonlyArray<Readonly<Record<string, unknown>>>; readonly inode: string }
  | { readonly type: "Done" }
  | { readonly type: "Failed"; readonly error: ReportedError }

/** An error of SQLite, which has `errcode`, or one with a `code` that `errors.ts` classifies. */
export interface ReportedError {
  readonly code?: string | undefined
  readonly errcode?: number | undefined
  readonly message: string
}

/**
 * The child ends when its channel closes, and so with its parent, however that ends. It ignores the signals that a
 * service manager sends to all of a service's processes, because the parent still has to release its locks.
 */
export const child = `
process.title = "effect-lock sqlite"
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"]) process.on(signal, () => {})

const { statSync } = process.getBuiltinModule("node:fs")
const inodeOf = (path) => statSync(path, { bigint: true, throwIfNoEntry: false })?.ino.toString()
const connections = new Map()

const open = ({ busyTimeout, id, path }) => {
  const database = new (process.getBuiltinModule("node:sqlite").DatabaseSync)(path)
  database.exec("PRAGMA busy_timeout = " + busyTimeout)
  connections.set(id, { database, inode: inodeOf(path), statements: new Map() })
  return connections.get(id)
}

const run = (file, { isCached, params, text }) => {
  const expected = file.inode ?? connections.get(file.id)?.inode
  if (expected !== undefined && inodeOf(file.path) !== expected) {
    throw { code: "FILE_REPLACED", message: "the file was deleted or replaced" }
  }
  const { database, inode, statements } = connections.get(file.id) ?? open(file)
  const statement = statements.get(text) ?? database.prepare(text)
  if (isCached) statements.set(text, statement)
  return { type: "Rows", rows: statement.all(...params), inode }
}

const close = ({ id }) => {
  const connection = connections.get(id)
  connections.delete(id)
  connection?.database.close()
  return { type: "Done" }
}

process.on("message", ({ file, statement, type }) => {
  try {
    process.send({ reply: type === "Run" ? run(file, statement) : close(file) })
  } catch ({ code, errcode, message }) {
    process.send({ reply: { type: "Failed", error: { code, errcode, message } } })
  }
})`

/**
 * The relay has one request at a time. It kills a child that takes longer than the request's `limit`, and starts
 * another for the next statement. `Exit` is answered once the child has been reaped, so that no zombie remains.
 *
 * The child is detached, so that a terminal's Ctrl-C or Ctrl-Z reaches only the parent. It runs in the root directory,
 * where Bun and Deno find no project's configuration. Node sends messages of its own under `--watch`, without `reply`.
 */
export const relay = `
const { parentPort, workerData: { env, isPending, port, program } } = process.getBuiltinModule("node:worker_threads")
let child, pending

const answer = (reply) => {
  if (pending === undefined) return
  clearTimeout(pending.timer)
  pending = undefined
  port.postMessage(reply)
  Atomics.store(isPending, 0, 0)
  Atomics.notify(isPending, 0)
}

const fail = (code, message) => answer({ type: "Failed", error: { code, message } })

const start = () => {
  const started = process.getBuiltinModule("node:child_process").spawn(process.execPath, ["-e", program], {
    cwd: "/",
    detached: true,
    env,
    serialization: "advanced",
    stdio: ["ignore", "ignore", "ignore", "ipc"],
    windowsHide: true
  })
  const onEnd = (code, message) => {
    if (child !== started) return
    child = undefined
    fail(code, message)
  }
  started.on("message", ({ reply }) => reply !== undefined && child === started && answer(reply))
  started.on("error", ({ code, name }) => started.pid === undefined && onEnd("CHILD_NOT_STARTED", code ?? name))
  started.on("exit", (code, signal) => onEnd("CHILD_ENDED", signal ?? "exit code " + code))
  return started
}

port.on("message", ({ limit, request }) => {
  pending = { timer: setTimeout(() => child?.kill("SIGKILL"), limit) }
  if (child === undefined && request.type !== "Run") return answer({ type: "Done" })
  if (request.type === "Exit") return child.kill("SIGKILL")
  try {
    child ??= start()
    if (child.pid !== undefined) child.send(request)
  } catch ({ code, name }) {
    fail("CHILD_NOT_STARTED", code ?? name)
  }
})
parentPort.postMessage("listening")`
