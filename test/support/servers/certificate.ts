/** A certificate that signs itself; needs openssl. */
import { Effect } from "effect"
import { execFileSync } from "node:child_process"
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"

export interface Certificate {
  readonly key: Buffer
  readonly cert: Buffer
}

/** For a server that is known by this name, such as `DNS:localhost`. */
export const certificateFor = (name: string): Effect.Effect<Certificate> =>
  Effect.acquireUseRelease(
    Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-certificate-"))),
    (folder) =>
      Effect.sync(() => {
        const [key, cert] = [path.join(folder, "key.pem"), path.join(folder, "cert.pem")]
        execFileSync("openssl", [
          "req",
          "-x509",
          "-newkey",
          "ec",
          "-pkeyopt",
          "ec_paramgen_curve:prime256v1",
          "-nodes",
          "-days",
          "1",
          "-subj",
          "/CN=a test",
          "-addext",
          `subjectAltName=${name}`,
          "-keyout",
          key,
          "-out",
          cert
        ], { stdio: "ignore" })
        return { key: readFileSync(key), cert: readFileSync(cert) }
      }),
    (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
  )

/** For 127.0.0.1. */
export const certificate: Effect.Effect<Certificate> = certificateFor("IP:127.0.0.1")

/** Writes a certificate to files that a server can read, although it runs as another user. Returns their paths. */
export const filesOf = Effect.fnUntraced(function*(own: Certificate) {
  const folder = yield* Effect.acquireRelease(
    Effect.sync(() => mkdtempSync(path.join(tmpdir(), "effect-lock-certificate-"))),
    (folder) => Effect.sync(() => rmSync(folder, { recursive: true, force: true }))
  )
  chmodSync(folder, 0o755)
  const [cert, key] = [path.join(folder, "cert"), path.join(folder, "key")]
  writeFileSync(cert, own.cert)
  writeFileSync(key, own.key)
  return { cert, key }
})
