import { assert, it } from "@effect/vitest"
import { existsSync } from "node:fs"
import * as path from "node:path"
import { pagesOf, read, root } from "../../support/pages/pages.ts"

const anchorsOf = (page: string) =>
  [...read(page).matchAll(/^#+ (.*)$/gm)].map(([, title = ""]) =>
    title.toLowerCase().replace(/[^\w\- ]/g, "").replaceAll(" ", "-")
  )

it("every link on a page leads to a file and a heading that exist", () => {
  const broken = pagesOf(root).flatMap((page) =>
    [...read(page).matchAll(/\]\((?!https?:)([^)#\s]*)#?([^)\s]*)\)/g)].flatMap(([link, file = "", anchor = ""]) => {
      const target = file === "" ? page : path.posix.join(path.posix.dirname(page), file)
      const exists = existsSync(path.join(root, target)) && (anchor === "" || anchorsOf(target).includes(anchor))
      return exists ? [] : [`${page}: ${link}`]
    })
  )
  assert.deepStrictEqual(broken, [])
})
