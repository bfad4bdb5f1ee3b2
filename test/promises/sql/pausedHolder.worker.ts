/**
 * A holder with a short ttl, which writes its key into `notes` in a guarded transaction. The key says where it pauses:
 * `before` or `after` the guard. There it prints `ready` and waits for a line. At the end it prints the outcome.
 */
import { fromUrl } from "effect-lock/promises/fromUrl"
import { assertHeld } from "effect-lock/promises/sql"
import { once } from "node:events"
import { drivers } from "./drivers.ts"

const [dialect, url, key] = process.argv.slice(2) as ["pg" | "mysql", string, "before" | "after"]
const locks = fromUrl(url, { logger: { info() {}, warn() {}, error() {} } })
const application = drivers[dialect](url)
process.stdin.resume().once("end", () => process.exit())

let hasPaused = false
const pauseIf = async (place: typeof key) => {
  if (place !== key) return
  hasPaused = true
  process.stdout.write("ready\n")
  await once(process.stdin, "data")
}

// On a slow machine, the short lease can be lost before the pause. The holder then begins again.
while (!hasPaused) {
  await locks.withLock(key, { ttl: "2s" }, async (held) => {
    const outcome = await application.transaction(async (query) => {
      await query(`INSERT INTO notes VALUES ('${key}')`)
      await pauseIf("before")
      await assertHeld(held, query, { idleLimit: "1h" })
      await pauseIf("after")
    }).then(() => "committed", (error) => error._tag ?? String(error))
    if (hasPaused) process.stdout.write(`${outcome}\n`)
  }).catch(() => {})
}
