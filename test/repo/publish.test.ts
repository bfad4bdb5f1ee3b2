/** `npm run release`, with a script in place of npm. Nothing else is on the PATH, so no registry can be reached. */
import { assert, describe, it, onTestFinished } from "@effect/vitest"
import { spawnSync } from "node:child_process"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import * as path from "node:path"
import { read, root } from "../support/pages/pages.ts"

const { version } = JSON.parse(read("package.json"))

const npm = `#!/bin/sh
[ "$1 $2" != "$FAILS" ] || exit 7
case $1 in
  view) [ "$2" = "$PUBLISHED" ] && echo ${version} ;;
  publish) echo "published $2" ;;
esac
`

const release = (env: Readonly<Record<string, string>>): { status: number | null; folders: ReadonlyArray<string> } => {
  const PATH = mkdtempSync(path.join(tmpdir(), "effect-lock-publish-"))
  onTestFinished(() => rmSync(PATH, { recursive: true }))
  writeFileSync(path.join(PATH, "npm"), npm, { mode: 0o755 })
  const { status, stdout } = spawnSync(process.execPath, [path.join(root, "scripts/release/main.ts")], {
    encoding: "utf8",
    env: { PATH, GITHUB_REF_NAME: `v${version}`, ...env }
  })
  return { status, folders: stdout.match(/(?<=^published ).*/gm) ?? [] }
}

describe("a release", () => {
  it("a release publishes both packages", () => {
    assert.deepStrictEqual(release({}), { status: 0, folders: [".", "./effect3/dist"] })
  })

  it("the rerun of a failed release publishes only the missing package", () => {
    assert.deepStrictEqual(release({ FAILS: "publish ./effect3/dist" }), { status: 7, folders: ["."] })
    assert.deepStrictEqual(release({ PUBLISHED: `effect-lock@${version}` }), { status: 0, folders: ["./effect3/dist"] })
  })

  it("nothing is published after a failed build, or on another version's tag", () => {
    assert.deepStrictEqual(release({ FAILS: "run build:effect3" }), { status: 7, folders: [] })
    assert.deepStrictEqual(release({ GITHUB_REF_NAME: "v0.0.0" }), { status: 2, folders: [] })
  })
})
