/**
 * Fails a unit test that hangs, as many do under a mutant. A timeout would have to be long, or it would also fail a
 * healthy test on a slow machine. So this file looks at processor time: a unit test never waits, and is soon done.
 */
import { clearInterval, setInterval } from "node:timers"
import { aroundEach } from "vitest"

const checkEveryMillis = 250
const maxIdleChecks = 12
/** A process that used less processor time than this between two checks has done nothing but the check. */
const idleMillis = 5
const maxBusyMillis = 60_000

const processorMillis = () => {
  const { system, user } = process.cpuUsage()
  return (system + user) / 1000
}

aroundEach((runTest) =>
  new Promise<void>((resolve, reject) => {
    const atStart = processorMillis()
    let atLastCheck = atStart
    let idleChecks = 0
    const timer = setInterval(() => {
      const now = processorMillis()
      idleChecks = now - atLastCheck < idleMillis ? idleChecks + 1 : 0
      atLastCheck = now
      if (idleChecks < maxIdleChecks && now - atStart < maxBusyMillis) return
      clearInterval(timer)
      reject(new Error("The test hangs."))
    }, checkEveryMillis)
    runTest().then(resolve, reject).finally(() => clearInterval(timer))
  })
)
