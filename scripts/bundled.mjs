// The two lists of the packages that are in a bundle: one for people, one for scanners.
import { readdirSync, readFileSync } from "node:fs"
import * as path from "node:path"

/** @typedef {{ name: string, version: string, license: string }} Manifest */
/** @typedef {Manifest & { text: string }} Package */

/** An unknown licence stops the build. */
const known = new Set(["MIT", "ISC", "BSD-3-Clause", "BSD-2-Clause", "Apache-2.0"])

/**
 * The packages that these files belong to.
 *
 * @type {(files: ReadonlyArray<string>) => Array<Package>}
 */
export const packagesOf = (files) => {
  const places = files.flatMap((file) => /^.*[\\/]node_modules[\\/](@[^\\/]+[\\/])?[^\\/]+/.exec(file)?.[0] ?? [])
  return [...new Set(places)].sort().map((place) => {
    const { license, name, version } = JSON.parse(readFileSync(path.join(place, "package.json"), "utf8"))
    const file = readdirSync(place).find((file) => /^licen[cs]e/i.test(file))
    if (!known.has(license) || file === undefined) {
      throw new Error(
        `${name} is in the bundle, and its licence (${license}) is not known: leave it out, or review it and add it to the known ones`
      )
    }
    return { name, version, license, text: readFileSync(path.join(place, file), "utf8").trim() }
  })
}

/** @type {(packages: ReadonlyArray<Package>, bundle?: string) => string} */
export const licences = (packages, bundle = "The command line") =>
  [
    `${bundle} contains these packages.\n`,
    ...packages.map(({ license, name, text, version }) => `${name} ${version} (${license})\n\n${text}\n`)
  ].join(`\n${"-".repeat(80)}\n\n`)

/** @type {(type: string, manifest: Manifest) => { "bom-ref": string } & Record<string, unknown>} */
const component = (type, { license, name, version }) => {
  const purl = `pkg:npm/${name.replace("@", "%40")}@${version}`
  return { type, "bom-ref": purl, name, version, purl, licenses: [{ license: { id: license } }] }
}

/**
 * In the format CycloneDX 1.5. It has no date and no serial number, so that each build of a commit gives the same file.
 *
 * @type {(ours: Manifest, packages: ReadonlyArray<Package>, type?: "application" | "library") => string}
 */
export const billOfMaterials = (ours, packages, type = "application") => {
  const bundle = component(type, ours)
  const components = packages.map((each) => component("library", each))
  const bill = {
    bomFormat: "CycloneDX",
    specVersion: "1.5",
    version: 1,
    metadata: { component: bundle },
    components,
    dependencies: [{ ref: bundle["bom-ref"], dependsOn: components.map((each) => each["bom-ref"]) }]
  }
  return `${JSON.stringify(bill, null, 2)}\n`
}
