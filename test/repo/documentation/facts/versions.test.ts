import { facts, lowestVersionOf, read } from "../facts.ts"

/** The version that the tests run with, cut to so many numbers. */
const testedVersionOf = (name: string, numbers: number) => (): string =>
  JSON.parse(read("package-lock.json")).packages[`node_modules/${name}`].version.split(".", numbers).join(".")

facts("CHANGELOG.md", [
  [/`effect` \| ([\d.]+);/, testedVersionOf("effect", 3)],
  [/`effect` \|.*accepted from (\d+\.\d+)\.0\./, lowestVersionOf("effect")],
  [/Node\.js \| ([\d.]+)/, testedVersionOf("node", 2)],
  [/Node\.js \|.*accepted from (\d+\.\d+)/, lowestVersionOf("node")],
  [/TypeScript \| ([\d.]+)/, testedVersionOf("typescript", 2)]
])
