import { assert, describe, it } from "@effect/vitest"
import { Result } from "effect"
import { onTestFinished, vi } from "vitest"
import { localPathOf } from "../../../src/urls/parsing/localPaths.ts"
import { parse } from "../../../src/urls/parsing/parse.ts"

const runOn = (platform: NodeJS.Platform): void => {
  const spy = vi.spyOn(process, "platform", "get").mockReturnValue(platform)
  onTestFinished(() => spy.mockRestore())
}

const pathIn = (url: string): string => localPathOf(Result.getOrThrow(parse(url)))

const isAccepted = (file: string): boolean =>
  Result.isSuccess(parse(`postgres://h/db?sslrootcert=${file}&sslcert=${file}`))

describe("a path with a drive in a URL", () => {
  it("on Windows, the slash before the drive is not part of the path", () => {
    runOn("win32")
    assert.strictEqual(pathIn("file:///C:/locks"), "C:/locks")
    assert.strictEqual(pathIn("file:///c%3A\\app\\locks"), "c:\\app\\locks")
    assert.strictEqual(pathIn("sqlite:///D:/locks.db"), "D:/locks.db")
    assert.strictEqual(pathIn("file:///locks"), "/locks")
  })

  it("on Windows, an option takes a path with a drive or a share, but no relative one", () => {
    runOn("win32")
    for (const file of ["C:/ca.pem", "c:\\ca.pem", "\\\\server\\share\\ca.pem"]) assert.isTrue(isAccepted(file), file)
    for (const file of ["C:ca.pem", "ca.pem"]) assert.isFalse(isAccepted(file), file)
  })

  it("on other systems, a drive is an ordinary name", () => {
    runOn("linux")
    assert.strictEqual(pathIn("file:///C:/locks"), "/C:/locks")
    assert.isFalse(isAccepted("C:/ca.pem"))
  })
})
