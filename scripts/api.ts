// `npm run api`: writes down what the package exports, by name (api.txt) and with its types (api.d.txt). Look at the
// difference before you commit it.
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { api } from "../test/repo/api/api.ts"
import { signatures } from "../test/repo/api/declarations.ts"

const root = path.join(import.meta.dirname, "..")
writeFileSync(path.join(root, "api.txt"), api())
writeFileSync(path.join(root, "test/repo/api.d.txt"), signatures())
