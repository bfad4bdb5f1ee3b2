/** A real redis-server. Without persistence unless the arguments say so: a restart then forgets everything. */
import { Effect } from "effect"
import { spawnSync } from "node:child_process"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import type { Certificate } from "./certificate.ts"
import { programOf, serverProcess } from "./ServerProcess.ts"
import { tcpAnswer } from "./tcpAnswer.ts"

export const redisServer = (...args: ReadonlyArray<string>) => redisServerIn({}, ...args)

/** With these variables in its environment. */
export const redisServerIn = (environment: Readonly<Record<string, string>>, ...args: ReadonlyArray<string>) =>
  redisServerAs(() => args, environment)

/** Computes the arguments at each start. */
export const redisServerAs = (
  args: () => ReadonlyArray<string>,
  environment: Readonly<Record<string, string>> = {}
) =>
  Effect.map(
    serverProcess({
      name: "redis",
      command: ({ directory, port }) => [
        "env",
        ...Object.entries(environment).map(([name, value]) => `${name}=${value}`),
        programOf("redis-server"),
        "--port",
        String(port),
        "--bind",
        "127.0.0.1",
        "--dir",
        directory,
        "--save",
        "",
        "--appendonly",
        "no",
        ...args()
      ],
      // A server that asks for a password answers too.
      answers: (port) => Effect.map(tcpAnswer(port, "PING\r\n"), (reply) => /^(\+PONG|-NOAUTH)/.test(reply))
    }),
    (server) => ({ ...server, url: `redis://127.0.0.1:${server.port}` })
  )

/**
 * A server with TLS on a second port. Its certificate is also in the file `ca`, and it accepts client certificates
 * signed by that.
 */
export const redisServerWithTls = ({ cert, key }: Certificate, ...args: ReadonlyArray<string>) =>
  Effect.gen(function*() {
    const folder = yield* Effect.acquireRelease(
      Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-redis-tls-"))),
      (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
    )
    const [ca, secret] = [path.join(folder, "cert.pem"), path.join(folder, "key.pem")]
    writeFileSync(ca, cert)
    writeFileSync(secret, key)
    const files = ["--tls-cert-file", ca, "--tls-key-file", secret, "--tls-ca-cert-file", ca]
    let tlsPort = 0
    const server = yield* redisServerAs(() => {
      // Another one each time: this one may be taken, or that of a cluster's bus, which lies 10000 above it.
      tlsPort = 10_000 + Math.floor(Math.random() * 22_000)
      return ["--tls-port", String(tlsPort), "--tls-auth-clients", "no", ...files, ...args]
    })
    return { ...server, tlsPort, ca, secret }
  })

/** Whether redis-server was built with TLS. */
export const speaksTls = (): boolean =>
  !/Bad directive/.test(String(spawnSync(programOf("redis-server"), ["--tls-auth-clients", "perhaps"]).stderr))

/** For CLUSTER ADDSLOTS: Redis 6 takes no ranges. */
export const slots = (from: number, to: number): ReadonlyArray<number> =>
  Array.from({ length: to - from + 1 }, (_, index) => from + index)

/** The first packet of a server's reply to one command, or "" if none comes in time. */
export const sendCommand = (port: number, command: string, millis?: number): Effect.Effect<string> =>
  tcpAnswer(port, `${command}\r\n`, millis)
