// Writes every export of the package, with its type, to test/repo/api.d.txt. `npm run fix` runs this.
import { writeFileSync } from "node:fs"
import * as path from "node:path"
import { signatures } from "../test/repo/api/declarations.ts"

writeFileSync(path.join(import.meta.dirname, "../test/repo/api.d.txt"), signatures())
