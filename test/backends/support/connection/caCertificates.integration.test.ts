/** The forms in which people save CA certificates. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Schema } from "effect"
import { X509Certificate } from "node:crypto"
import { caCertificatesToPem, checkCaCertificates } from "../../../../src/backends/support/connection/caCertificates.ts"
import { certificate } from "../../../support/servers/certificate.ts"
import { isInstalled } from "../../../support/servers/ServerProcess.ts"

const base64 = (content: string | Uint8Array): string => Buffer.from(content).toString("base64")
const utf16 = (text: string): Buffer => Buffer.from(`\ufeff${text}`, "utf16le")
const isRefused = (ca: string | Uint8Array) => Effect.isFailure(checkCaCertificates("ca", ca))

describe.skipIf(!isInstalled("openssl"))("a file of two CA certificates", () => {
  const made = Effect.runSync(Effect.cached(Effect.all([certificate, certificate])))
  const both = Effect.map(made, (all) => ({
    pem: all.map(({ cert }) => String(cert)).join(""),
    der: Buffer.concat(all.map(({ cert }) => new X509Certificate(cert).raw))
  }))

  const forms: Readonly<Record<string, (pem: string, der: Buffer) => string | Uint8Array>> = {
    "DER": (_, der) => der,
    "DER in base64": (_, der) => base64(der),
    "PEM in base64, in lines": (pem) => base64(pem).replace(/.{76}/g, "$&\r\n"),
    "PEM in base64 and UTF-16": (pem) => utf16(base64(pem)),
    "UTF-16": utf16,
    "UTF-16 with the high byte first": (pem) => utf16(pem).swap16(),
    "UTF-16 that was read as UTF-8": (pem) => String(utf16(pem)),
    "a JSON string": (pem) => JSON.stringify(pem.replaceAll("\n", "\r\n")),
    "one line": (pem) => pem.replaceAll("\n", " "),
    "carriage returns": (pem) => pem.replaceAll("\n", "\r"),
    "indented lines": (pem) => pem.replace(/^/gm, "    ")
  }
  for (const [name, save] of Object.entries(forms)) {
    it.effect(`is read from ${name}`, () =>
      Effect.map(both, ({ der, pem }) => assert.strictEqual(caCertificatesToPem(save(pem, der)), pem)))
  }

  it.effect("one that is commented out stays untrusted", () =>
    Effect.gen(function*() {
      const [first, second] = yield* made
      const hidden = String(first.cert).replace(/^-/gm, "# -")
      assert.strictEqual(caCertificatesToPem(`${hidden}${second.cert}`), `${hidden}${second.cert}`)
      assert.strictEqual(caCertificatesToPem(utf16(`${hidden}${second.cert}`)), String(second.cert))
      assert.isTrue(yield* isRefused(hidden))
    }))

  it.effect("a key or half a certificate trusts nobody, and an empty file leaves it to Node", () =>
    Effect.gen(function*() {
      const [{ cert, key }] = yield* made
      const verdicts = Effect.forEach([key, cert.subarray(0, 200), cert, ""], isRefused)
      assert.deepStrictEqual(yield* verdicts, [true, true, false, false])
    }))

  it.effect.prop("any other bytes are no CA certificate", {
    start: Schema.Literals(["", "30", "3082", "fffe"]),
    bytes: Schema.Uint8Array
  }, ({ bytes, start }) =>
    Effect.gen(function*() {
      const content = Buffer.concat([Buffer.from(start, "hex"), bytes])
      assert.strictEqual(yield* isRefused(content), content.length > 0)
    }), { arbitrary: { runs: 200, seed: 1 } })
})
