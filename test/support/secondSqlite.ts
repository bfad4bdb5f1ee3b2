/** Programs that open the locks' SQLite file with the real better-sqlite3 too, which has its own copy of SQLite. */
import { createRequire } from "node:module"
import * as path from "node:path"
import { DatabaseSync } from "node:sqlite"
import { run } from "./command.ts"

const betterSqlite = JSON.stringify(createRequire(import.meta.url).resolve("better-sqlite3"))

/** Code that defines `Database`, also in a bundle or in another project. */
export const loadBetterSqlite =
  `const Database = process.getBuiltinModule("node:module").createRequire(${betterSqlite})(${betterSqlite})`

/**
 * A program that takes a lock in its own database, commits ten rows after the locks have closed, and is killed. `lock`
 * is an expression: a promise that takes a lock at `url`, and closes the locks.
 */
export const committingProgram = (imports: string, lock: string): string => `${imports}
${loadBetterSqlite}
const database = new Database(process.argv[2])
database.exec("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")
const url = "sqlite://" + process.argv[2] + "?migrate=true&ttl=5m&operationTimeout=1m"
const locked = ${lock}
locked.then(() => {
  for (let id = 0; id < 10; id++) database.prepare("INSERT INTO orders VALUES (?)").run(id)
  process.kill(process.pid, "SIGKILL")
})
`

/** Runs the file of a `committingProgram`, and returns how many of its commits are stored. */
export const storedCommitsOf = async (program: string): Promise<number> => {
  const file = `${program}.db`
  const { code, stderr } = await run(process.execPath, [program, file], { cwd: path.dirname(program) })
  if (code !== "killed by SIGKILL") throw new Error(`${program} ended with ${code}: ${stderr}`)
  const database = new DatabaseSync(file)
  try {
    return database.prepare("SELECT id FROM orders").all().length
  } finally {
    database.close()
  }
}

/** A `committingProgram` for `effect-lock`. */
export const committingWithPromises: string = committingProgram(
  `import { fromUrl } from "effect-lock/promises/fromUrl"`,
  `((locks) => locks.withLock("k", () => {}).then(() => locks.close()))(fromUrl(url))`
)
