/**
 * Ends a unit test that hangs, as many do under a mutant. A timeout would have to be long, or it would also end a
 * healthy test on a slow machine. A unit test never waits and is soon done, so it hangs if its event loop stays idle,
 * or if it uses much processor time. Other load on the machine causes neither.
 */
import { performance } from "node:perf_hooks"
import { clearInterval, setInterval } from "node:timers"
import { Worker } from "node:worker_threads"
import { aroundEach } from "vitest"

const checkEveryMillis = 250
const maxIdleChecks = 12
const maxIdleUtilization = 0.02
const maxProcessorSeconds = 30

// An endless loop blocks all timers, so another thread watches for it. Each test sends that thread a message.
const watchProcessor = `
  let since = process.cpuUsage()
  require("node:worker_threads").parentPort.on("message", () => since = process.cpuUsage())
  setInterval(() => {
    if (process.cpuUsage(since).user > ${maxProcessorSeconds}e6) process.kill(process.pid, "SIGKILL")
  }, 1000)`

// This file runs again for each test file of a process.
const shared = globalThis as { processorWatch?: Worker }
const processorWatch = shared.processorWatch ??= new Worker(watchProcessor, { eval: true, execArgv: [] })
processorWatch.unref()

aroundEach((runTest) =>
  new Promise<void>((resolve, reject) => {
    processorWatch.postMessage("a test begins")
    let atLastCheck = performance.eventLoopUtilization()
    let idleChecks = 0
    const timer = setInterval(() => {
      const isIdle = performance.eventLoopUtilization(atLastCheck).utilization < maxIdleUtilization
      idleChecks = isIdle ? idleChecks + 1 : 0
      atLastCheck = performance.eventLoopUtilization()
      if (idleChecks < maxIdleChecks) return
      clearInterval(timer)
      reject(new Error("The test hangs."))
    }, checkEveryMillis)
    runTest().then(resolve, reject).finally(() => clearInterval(timer))
  })
)
