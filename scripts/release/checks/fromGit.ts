/**
 * The package, installed by a git URL as the README says. It must have the same files as the tarball, so that the
 * other checks apply to it too.
 */
import { Effect } from "effect"
import { cpSync, existsSync, readFileSync } from "node:fs"
import * as path from "node:path"
import { installFromGit } from "../../../test/repo/installFromGit.ts"
import { run, succeed } from "../../../test/support/command.ts"
import { blocksOf } from "../../../test/support/pages/CodeBlock.ts"
import { complaintsAboutTurnsIn, firstProgramOf } from "../../../test/support/pages/firstProgram.ts"
import { type Complaints, emptyFolder, root, tarball } from "./project.ts"

export const fromGit = async (): Promise<Complaints> => {
  const packed = await tarball()
  const folder = emptyFolder()
  // The working tree's files, committed or not.
  const listed = await succeed("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"], { cwd: root })
  for (const file of listed.stdout.split("\0").filter((file) => file !== "" && existsSync(path.join(root, file)))) {
    if (file !== "node_modules") cpSync(path.join(root, file), path.join(folder, "repository", file))
  }
  const readme = blocksOf("README.md", readFileSync(path.join(root, "README.md"), "utf8"))
  const command = /^npm install .*/m.exec(readme.map(({ code }) => code).join(""))![0].replace(
    /\S+\.tgz/,
    "effect-lock"
  )
  const project = await installFromGit(folder, command)

  await succeed("tar", ["xzf", packed], { cwd: folder })
  const difference = await run("diff", ["-rq", "package", path.join(project, "node_modules/effect-lock")], {
    cwd: folder
  })
  return [
    ...difference.code === 0
      ? []
      : [`its files are not those of the tarball:\n${difference.stdout}${difference.stderr}`],
    ...await Effect.runPromise(Effect.scoped(complaintsAboutTurnsIn(project, firstProgramOf(readme))))
  ]
}
