/**
 * Generates a program that uses the whole API, from its types. It names each export and each member, calls each
 * overload, and passes each option in an object literal.
 */
import { writeFileSync } from "node:fs"
import * as ts from "typescript6"
import { opaque } from "../../../../test/repo/api/hoverTexts.ts"
import type { Position } from "./editors.ts"

/** A name in the program, over which a user may hover. */
export interface Probe {
  /** Such as `effect-lock Lock.guard(key, options)` or `effect-lock withLock(key, options).options.ttl`. */
  readonly name: string
  readonly at: Position
}

/** Writes the program to `file`, in a project that has the package. */
export const writeProbes = (file: string, subpaths: ReadonlyArray<string>): ReadonlyArray<Probe> => {
  const lines = [...subpaths.map((subpath, i) => `import * as m${i} from "${subpath}"`), ...prelude]
  writeFileSync(file, lines.join("\n"))
  const program = compile(file)
  const checker = program.getTypeChecker()
  const probes: Array<Probe> = []
  const calls: Array<readonly [name: string, line: number, overload: number]> = []

  /** Adds a line, with a probe where it has a `§`. */
  const probe = (name: string, line: string): void => {
    probes.push({ name, at: { line: lines.length, character: line.indexOf("§") } })
    lines.push(line.replace("§", ""))
  }
  const constant = (value: string): string => {
    lines.push(`const v${lines.length} = ${value}`)
    return `v${lines.length - 1}`
  }
  const typeOf = (symbol: ts.Symbol) => checker.getNonNullableType(checker.getTypeOfSymbol(symbol))
  const variantsOf = (type: ts.Type) => type.isUnion() ? type.types : [type]
  const isUnionOfTuples = (type: ts.Type) => type.isUnion() && type.types.every((each) => checker.isTupleType(each))
  const fieldsOf = (type: ts.Type) =>
    isOpaque(type) ?
      [] :
      type.getProperties().filter((field) =>
        /^\w+$/.test(field.name) && field.declarations?.some(isOurs) &&
        !(typeOf(field).flags & ts.TypeFlags.Never)
      )

  const nested = new Set<ts.Type>()
  /** Each field of `type`, and of the objects in it, in a literal that `around` puts in its place. */
  const passFields = (name: string, type: ts.Type, around: (literal: string) => string): void => {
    const variants = variantsOf(checker.getNonNullableType(type))
    if (isHeldOrLease(variants)) return
    // With a value of the type `any`, the compiler could not tell the forms of a union apart.
    const value = variants.length > 1 ? "something()" : "anything"
    for (const variant of variants) {
      if (checker.isArrayType(variant)) {
        passFields(name, checker.getTypeArguments(variant as ts.TypeReference)[0]!, (it) => around(`[${it}]`))
      }
      const fields = isMadeByUsers(variant) ? fieldsOf(variant) : []
      const entry = (field: ts.Symbol) => {
        const type = typeOf(field)
        return `${field.name}: ${type.isStringLiteral() ? JSON.stringify(type.value) : value}`
      }
      const isDisposable = variant.getProperties().some(({ name }) => name.startsWith("__@asyncDispose"))
      const dispose = isDisposable ? ["[Symbol.asyncDispose]: anything"] : []
      for (const field of fields.filter(({ name }) => name !== "_tag")) {
        const needed = fields.filter((other) => other !== field && !(other.flags & ts.SymbolFlags.Optional))
        const literal = (text: string) => around(`{ ${[...needed.map(entry), ...dispose, text].join(", ")} }`)
        probe(`${name}.${field.name}`, literal(`§${entry(field)}`))
        if (nested.has(typeOf(field))) continue
        nested.add(typeOf(field))
        passFields(`${name}.${field.name}`, typeOf(field), (it) => literal(`${field.name}: ${it}`))
      }
    }
  }

  /** `owner.member`: its name, its calls, and what they return. */
  const useMember = (name: string, owner: string, member: string, type: ts.Type): void => {
    const value = `${owner}.${member}`
    probe(name, `void ${owner}.§${member}`)
    const signatures = type.getCallSignatures()
    for (const [i, signature] of signatures.entries()) {
      const call = `${name}(${signature.parameters.map(({ name }) => name).join(", ")})`
      const given = constant(`parameters(${value}!)[${i + maxOverloads - signatures.length}]`)
      // A rest parameter such as `[work] | [options, work]` has no single type for its first argument.
      const args = signature.parameters.map((parameter, i) =>
        isUnionOfTuples(typeOf(parameter)) ? "anything" : `${given}[${i}]!`
      )
      calls.push([call, lines.length, i])
      probe(call, `${owner}.§${member}(${args.join(", ")})`)
      for (const [i, parameter] of signature.parameters.entries()) {
        passFields(`${call}.${parameter.name}`, typeOf(parameter), (it) => `${value}(${args.with(i, it).join(", ")})`)
      }
      useValue(call, `${value}(${args.join(", ")})`, signature.getReturnType())
    }
    useValue(name, `${value}!`, type)
  }

  const used = new Set<ts.Node | undefined>()
  /** The members of a value, or of what it yields. A member that several types have is used once. */
  const useValue = (name: string, value: string, type: ts.Type): void => {
    if (type.getSymbol()?.name === "Effect" || type.getProperty("Service") !== undefined) {
      const service = type.getProperty("Service")
      return service === undefined
        ? useValue(name, `success(${value})`, checker.getTypeArguments(type as ts.TypeReference)[0]!)
        : useValue(name, `${value}.Service`, typeOf(service))
    }
    const members = type.isUnion() ? [] : fieldsOf(type).filter((member) => !used.has(member.declarations?.[0]))
    if (members.length === 0) return
    for (const member of members) used.add(member.declarations?.[0])
    const owner = constant(`complete(${value})`)
    for (const member of members) {
      const type = typeOf(member)
      if (isFunctionOrEffect(type)) useMember(`${name}.${member.name}`, owner, member.name, type)
      else useValue(`${name}.${member.name}`, `${owner}.${member.name}`, type)
    }
  }

  const useModule = (prefix: string, owner: string, module: ts.Symbol): void => {
    for (const exported of checker.getExportsOfModule(module)) {
      const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
      const [name, reference] = [prefix + exported.name, `${owner}.${exported.name}`]
      if (symbol.flags & ts.SymbolFlags.ValueModule) useModule(`${name}.`, reference, symbol)
      else if (checker.getTypeOfSymbol(module).getProperty(exported.name) !== undefined) {
        useMember(name, owner, exported.name, typeOf(symbol))
      } else {
        const declaration = symbol.declarations!.at(-1) as ts.InterfaceDeclaration
        const args = declaration.typeParameters ? `<${declaration.typeParameters.map(() => "any").join(", ")}>` : ""
        const type = checker.getDeclaredTypeOfSymbol(symbol)
        probe(name, `void (anything as ${owner}.§${exported.name}${args})`)
        useValue(name, `(anything as ${reference}${args})`, type)
        if (name.endsWith("Options")) passFields(name, type, (it) => `pass<${reference}${args}>(${it})`)
      }
    }
  }

  for (const [i, statement] of program.getSourceFile(file)!.statements.slice(0, subpaths.length).entries()) {
    const module = checker.getSymbolAtLocation((statement as ts.ImportDeclaration).moduleSpecifier)!
    useModule(`${subpaths[i]} `, `m${i}`, module)
  }
  writeFileSync(file, lines.join("\n"))
  assertOverloads(compile(file, program), file, calls)
  return probes
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const maxOverloads = 4

const prelude = [
  `import type { Effect } from "effect"`,
  "declare const anything: any",
  "declare const something: <A>() => NonNullable<A>",
  "declare const pass: <A>(value: A) => void",
  "declare const complete: <A>(value: A) => { [K in keyof A]-?: NonNullable<A[K]> }",
  "declare const success: <A>(effect: Effect.Effect<A, any, any>) => A",
  // With fewer overloads, the first is repeated at the start.
  "declare const parameters: <F>(f: F) => F extends " +
  "{ (...a: infer A): any; (...b: infer B): any; (...c: infer C): any; (...d: infer D): any } ? [A, B, C, D] : never"
]

const compile = (file: string, before?: ts.Program): ts.Program =>
  ts.createProgram([file], { module: ts.ModuleKind.NodeNext, strict: true, types: [] }, undefined, before)

const isOurs = (node: ts.Node): boolean => node.getSourceFile().fileName.includes("/node_modules/effect-lock/")

const isFunctionOrEffect = (type: ts.Type): boolean =>
  type.getCallSignatures().length > 0 || ["Effect", "Stream"].includes(type.getSymbol()?.name ?? "")

const isOpaque = (type: ts.Type): boolean =>
  opaque.some(([file, name]) =>
    type.getSymbol()?.name === name &&
    type.getSymbol()!.declarations![0]!.getSourceFile().fileName.endsWith(file.replace(/^src(.*)\.ts$/, "$1.d.ts"))
  )

/** Users never write an error, a lease or a driver's client as a literal. */
const isMadeByUsers = (type: ts.Type): boolean =>
  !type.isClass() && !/^(Lease|StorageClient9?)$/.test(type.getSymbol()?.name ?? "")

/** A parameter of the type `Held | Lease` takes only what a lock call has returned, and refuses a literal. */
const isHeldOrLease = (variants: ReadonlyArray<ts.Type>): boolean =>
  variants.map((variant) => variant.getSymbol()?.name ?? "").sort().join() === "Held,Lease"

/** If the compiler resolves a call to another overload, the intended one stays unchecked. */
const assertOverloads = (
  program: ts.Program,
  file: string,
  calls: ReadonlyArray<readonly [name: string, line: number, overload: number]>
): void => {
  const checker = program.getTypeChecker()
  for (const [name, line, overload] of calls) {
    // Each line is one statement.
    const call = (program.getSourceFile(file)!.statements[line] as ts.ExpressionStatement)
      .expression as ts.CallExpression
    const meant = checker.getTypeAtLocation(call.expression).getCallSignatures()[overload]
    if (meant === undefined || checker.getResolvedSignature(call)?.declaration !== meant.declaration) {
      throw new Error(`the probe ${name} calls another overload: ${call.getText()}`)
    }
  }
}
