// Lets a build for another package than effect-lock replace src/internal/common/copies/packaging.ts.
import * as path from "node:path"

export const defaultPackaging = path.join(path.dirname(import.meta.dirname), "src/internal/common/copies/packaging.ts")

/** @type {(file: string) => import("rolldown").Plugin} */
export const packagingFrom = (file) => ({
  name: "packaging",
  resolveId: {
    filter: { id: /packaging\.ts$/ },
    handler: (name, importer = "") => path.join(importer, "..", name) === defaultPackaging ? file : undefined
  }
})
