/** Generates a program that exports a value of every type that a user can reach from one entry point. */
import * as path from "node:path"
import { type Checker, type NodeHandle, SignatureKind, type Symbol, SymbolFlags, type Type } from "typescript/sync"
import type { UserProject } from "./UserProject.ts"

/** Whether `npm test` checks this entry point. `test:faults` checks the others. */
export const isCommon = (subpath: string): boolean => /^([a-z].*|Lock|Redis|Sql)$/.test(path.posix.basename(subpath))

/** `main.ts` does not import the package, so the compiler must find a path to each type that it infers there. */
export const exportEverything = (project: UserProject, subpath: string): Readonly<Record<string, string>> => {
  const entry = `import type * as Entry from "${subpath}"`
  const types = project.compile(
    { "entry.ts": entry },
    ({ checker, parsedCommandLine }) =>
      reachableTypes(checker, checker.getSymbolAtPosition(parsedCommandLine.fileNames[0]!, entry.indexOf("Entry"))!)
  )
  if (types.length === 0) throw new Error(`found no exports of ${subpath}`)
  const values = types.map((type, index) => `export declare const v${index}: ${type}`)
  const inferred = types.map((type, index) => `export const v${index} = values.v${index} // ${type}`)
  return {
    "values.ts": [entry, helpers, ...values].join("\n"),
    "main.ts": [`import * as values from "./values.js"`, ...inferred].join("\n")
  }
}

const helpers = `
import type { Effect } from "effect/Effect"
import type { Some } from "effect/Option"
import type { Stream } from "effect/Stream"
type Member<T, K> = T extends unknown ? T[K & keyof T] : never
type Result<T> = T extends (...args: any) => infer A ? A : never
type Arguments<T> = T extends (...args: infer A) => unknown ? A : never
type Content<T> = T extends Some<infer A> | PromiseLike<infer A> | ReadonlyArray<infer A> ? A
  : T extends Effect<infer A, any, any> ? A : T extends Stream<infer A, any, any> ? A : never`

/** The types that `Content` unwraps. */
const containers = /^(Effect|Stream|Some|Promise|PromiseLike|Array|ReadonlyArray)$/

/** The members that these files declare have private types: the opaque memory store, and the machinery of the simulation. */
const opaque = /\/(backends\/memory\/store|testing\/simulation\/Model)\.d\.ts$/i

const isPublic = (declaration: NodeHandle | undefined): boolean =>
  declaration !== undefined && declaration.path.includes("/node_modules/effect-lock/") && !opaque.test(declaration.path)

/** Returns code for the type of each export, and recursively for its members, parameters and results. */
const reachableTypes = (checker: Checker, entry: Symbol): ReadonlyArray<string> => {
  const found = new Map<number, string>()

  const visit = (type: Type, code: string): void => {
    if (found.has(type.id)) return
    found.set(type.id, code)
    for (const variant of type.isUnionType() ? type.getTypes() : [type]) {
      if (variant.isTypeReference() && containers.test(variant.getSymbol()?.name ?? "")) {
        visit(checker.getTypeArguments(variant)[0]!, `Content<${code}>`)
      } else if (variant.isObjectType() || variant.isIntersectionType()) visitObject(variant, code)
    }
  }

  const visitObject = (type: Type, code: string): void => {
    for (const member of checker.getPropertiesOfType(type)) {
      if (member.name !== "Service" && !member.declarations.some(isPublic)) continue
      visit(checker.getTypeOfSymbol(member)!, `Member<${code}, ${JSON.stringify(member.name)}>`)
    }
    // A conditional type sees only the last overload.
    const signature = checker.getSignaturesOfType(type, SignatureKind.Call).at(-1)
    if (signature === undefined || !isPublic(signature.declaration)) return
    visit(checker.getReturnTypeOfSignature(signature)!, `Result<${code}>`)
    for (const [index, parameter] of signature.getParameters().entries()) {
      visit(checker.getTypeOfSymbol(parameter)!, `Member<Arguments<${code}>, ${index}>`)
    }
  }

  const visitExport = (exported: Symbol, name: string): void => {
    const symbol = exported.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
    if (symbol.flags & SymbolFlags.Module) {
      for (const member of checker.getExportsOfModule(symbol)) visitExport(member, `${name}.${member.name}`)
    }
    if (symbol.flags & SymbolFlags.Type) {
      const type = checker.getDeclaredTypeOfSymbol(symbol)
      const declaration: { typeParameters?: ReadonlyArray<unknown> } = Object(symbol.declarations[0]!.resolve())
      const parameters = Array.from(declaration.typeParameters ?? [], () => "any")
      visit(type, parameters.length === 0 ? name : `${name}<${parameters}>`)
    }
    if (symbol.flags & SymbolFlags.Value) visit(checker.getTypeOfSymbol(symbol)!, `typeof ${name}`)
  }

  visitExport(entry, "Entry")
  return [...found.values()]
}
