/**
 * Generates, from a version's `api.d.txt`, types that use every export, field, option and call signature. The compiler
 * then reports which of them a later version breaks. Additions break none.
 */
import * as effect from "effect"
import type { Node, Statement, TSSignature, TSType } from "oxc-parser"
import { parse, type Source, visit } from "../support/pages/Source.ts"

/** One export of a version. */
interface Item {
  readonly subpath: string
  /** As in `api.d.txt`: `Namespace.member` for a member of a namespace. */
  readonly name: string
  /** Its signature. */
  readonly source: Source
}

interface Field {
  readonly isOptional: boolean
  /** The type as the program writes it, with `any` for a type that a program can't name. */
  readonly type: string
  /** For a function: its parameters, with any return type. */
  readonly call: string | undefined
  /** For an object that is declared in place, or may be null: the names of its own fields. */
  readonly members?: ReadonlyArray<string>
}

/** The fields of each member of a union, by name. Any other type has one member. */
type Shapes = ReadonlyArray<Readonly<Record<string, Field>>>

/** A program for each subpath. */
export const usesOf = (api: string): ReadonlyArray<readonly [subpath: string, code: string]> => {
  const items = itemsOf(api)
  return [...new Set(items.map(({ subpath }) => subpath))].map((subpath) => [subpath, new Uses(items, subpath).code])
}

/**
 * A program for each key of `exports` that repeats a namespace of its parent, such as `./Lock`. `api.d.txt` lists the
 * members only under the parent.
 */
export const namespaceUsesOf = (keys: ReadonlyArray<string>): ReadonlyArray<readonly [subpath: string, code: string]> =>
  keys.flatMap((key) => {
    const [subpath, parent, name] = /^(.+)\/([A-Z]\w*)$/.exec(main + key.slice(1)) ?? []
    if (subpath === undefined) return []
    const use = `Fits<typeof import("${subpath}"), typeof import("${parent}").${name}>`
    return [[subpath, `${helpers["Fits<"]!.trim()}\n\ntype $${name} = [\n  ${use}\n]\n`]]
  })

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

const main = "effect-lock"
const builtIn =
  /^(AbortSignal|Array|Exclude|Iterable|Omit|Partial|Pick|Promise|PromiseLike|Readonly|ReadonlyArray|Record|URL)$/
/** The platform's interfaces that ours extend. */
const builtInBase = /^(AsyncDisposable|Error)$/
/** Helper types that the generated program needs. */
const helpers: Readonly<Record<string, string>> = {
  "Fits<": `
/** Compiles if the first can stand where the second is wanted. */
type Fits<A extends B, B> = A`,
  "Field<": `
/** A field that not every member of a union has. */
type Field<T, K extends T extends unknown ? keyof T : never> = T extends { readonly [_ in K]?: infer A } ? A : never`
}

/** The private types of parameters, each with the public types of the arguments that it accepts. */
const privateParameters: ReadonlyArray<readonly [type: RegExp, accepted: ReadonlyArray<string>]> = [
  [/KeyOrBackend<(\w+)>/, [`Context.Key<$1, LockBackend["Service"]>`, `LockBackend["Service"]`]],
  [/LayerConfigOptions<(\w+), \w+>/, ["Config.Wrap<$1>", "$1", "{ [K in keyof $1]: $1[K] | Config.Wrap<$1[K]> }"]]
]

/** Repeats a declaration for each argument that its private parameter accepts, which would otherwise become `any`. */
const withPublicParameters = (signature: string): string => {
  const found = privateParameters.find(([type]) => type.test(signature))
  if (found === undefined) return signature
  const [type, accepted] = found
  return accepted.map((each) => signature.replace(type, each)).join("\n")
}

/** Lists the fields that a public interface inherits from a private one, which `api.d.txt` does not show. */
const withInheritedFields = (signature: string): string =>
  signature.replace(
    "extends StoreLayer.PruneOptions {",
    "{ readonly olderThan: Duration.Input; readonly namespace?: string | undefined"
  )

const itemsOf = (api: string): ReadonlyArray<Item> => {
  const items: Array<Item> = []
  let subpath = ""
  for (const paragraph of api.trim().split(/\n\n(?=\S)/)) {
    const [name = "", ...lines] = paragraph.split("\n")
    // `break` is exported, but no constant can be declared under that name.
    // A function is read as a constant with one call signature.
    const signature = withInheritedFields(lines.join("\n")).replace(/^ *const \w+/, "const it")
      .replace(/^ *function \w+([^]*)/, "const it: {$1}")
    if (lines.length === 0) subpath = name
    else items.push({ subpath, name, source: parse(`${name}.d.ts`, withPublicParameters(signature)) })
  }
  return items
}

const isChoice = (type: string): boolean => /^"[^"]*"( \| "[^"]*")*$/.test(type)

/** Whether a type is that of a callback, or has a pattern of texts such as `30s`. */
const isPassedByPrograms = (type: string): boolean => /^\(\w+: |`/.test(type) && !/\bany\b/.test(type)

/** What is known of the type that a schema decodes to: `Schema.Literals<readonly ["a", "b"]>` is a choice. */
const decoded = (schema: string): string =>
  /^Schema\.(optional<\s*Schema\.)?Literals?</.test(schema) ? schema.match(/"[^"]*"/g)?.join(" | ") ?? "any" : "any"

const typeOfConstant = (node: Statement): TSType | undefined => {
  const id = node.type === "VariableDeclaration" ? node.declarations[0]?.id : undefined
  return id?.type === "Identifier" ? id.typeAnnotation?.typeAnnotation : undefined
}

/** A function's return type after all its arguments, or nothing for any other type. */
const answersOf = (type: TSType | undefined): ReadonlyArray<TSType> => {
  const signatures = type?.type === "TSFunctionType" ? [type] : type?.type === "TSTypeLiteral" ? type.members : []
  return signatures.flatMap((signature) => {
    const isCall = signature.type === "TSFunctionType" || signature.type === "TSCallSignatureDeclaration"
    const answer = isCall ? signature.returnType?.typeAnnotation : undefined
    const later = answersOf(answer)
    return answer === undefined || later.length > 0 ? later : [answer]
  })
}

const unknown: Field = { isOptional: false, type: "any", call: undefined }

const textOf = ({ source }: Item, { end, start }: Node) => source.text.slice(start, end)

const spanOf = ({ end, start }: Node) => ({ start, end })

/** The names of the fields of an object type that is declared in place, and may be null or undefined. */
const membersOf = (item: Item, type: TSType): ReadonlyArray<string> => {
  const [only, another] = (type.type === "TSUnionType" ? type.types : [type])
    .filter(({ type }) => type !== "TSNullKeyword" && type !== "TSUndefinedKeyword")
  if (only?.type !== "TSTypeLiteral" || another !== undefined) return []
  return only.members.flatMap((member) => member.type === "TSPropertySignature" ? [textOf(item, member.key)] : [])
}

/** The shapes of an intersection. */
const together = (parts: ReadonlyArray<Shapes>): Shapes =>
  parts.reduce((sofar, part) => sofar.flatMap((one) => part.map((other) => ({ ...one, ...other }))), [{}])

/** Uses one member of a union of options with only its required fields. None if a program can't name their types. */
const leastOf = (name: string, shape: Shapes[number]): ReadonlyArray<string> => {
  // A member without fields, such as `string`, is not an object.
  if (Object.keys(shape).length === 0) return []
  const required = Object.entries(shape).flatMap(([field, { isOptional, type }]) =>
    isOptional ? [] : `${field}: ${type}`
  )
  return required.some((field) => /\bany\b/.test(field)) ? [] : [`Fits<{ ${required.join("; ")} }, ${name}>`]
}

/** The program that uses all of one subpath. */
class Uses {
  readonly code: string
  private readonly items: ReadonlyArray<Item>
  private readonly imports = new Map<string, Set<string>>()
  /** The types that functions return. */
  private readonly answers: string

  constructor(items: ReadonlyArray<Item>, subpath: string) {
    this.items = items
    this.answers = items.flatMap(({ source }) =>
      source.program.body.flatMap((node) => answersOf(typeOfConstant(node))).flatMap(({ end, start, type }) =>
        type === "TSTypeReference" ? [source.text.slice(start, end)] : []
      )
    ).join("\n")
    const uses = items.filter((item) => item.subpath === subpath).map((item) => {
      const { body } = item.source.program
      const [parameters] = body.flatMap((node) =>
        "typeParameters" in node && node.typeParameters ? [node.typeParameters] : []
      )
      const declared = parameters === undefined ? "" : this.text(item, parameters)
      const given = parameters === undefined ? "" : `<${parameters.params.map(({ name }) => name.name).join(", ")}>`
      const lines = body.flatMap((node) => this.usesOf(item, node, this.imported(item) + given))
      return `type $${item.name.replace(".", "_")}${declared} = [\n  ${lines.join(",\n  ")}\n]\n`
    })
    const imports = [...this.imports].map(([from, names]) =>
      `import type {\n  ${[...names].sort().join(",\n  ")}\n} from "${from}"`
    )
    const code = uses.join("\n")
    const needed = Object.entries(helpers).flatMap(([use, helper]) => code.includes(use) ? [helper] : [])
    this.code = [...imports.sort(), ...needed, "", code].join("\n")
  }

  private usesOf(item: Item, node: Statement, name: string): ReadonlyArray<string> {
    if (node.type === "VariableDeclaration") return [this.value(item, name, typeOfConstant(node))]
    const shapes = this.shapesOfStatement(item, node)
    if (node.type === "ClassDeclaration") {
      const statics = node.body.body.flatMap((member) =>
        member.type === "PropertyDefinition" && member.static
          ? [this.value(item, `${name}.${textOf(item, member.key)}`, member.typeAnnotation?.typeAnnotation)]
          : []
      )
      const service = node.superTypeArguments?.params[2]
      const fields = service?.type === "TSTypeLiteral"
        ? this.fields(`${name}["Service"]`, this.shapesOf(item, service), "answer")
        : this.fields(name, shapes, "answer")
      return [name, `typeof ${name}`, ...statics, ...fields]
    }
    if (item.name.endsWith("Options") || item.name === "Defaults") {
      const fields = this.fields(name, shapes, "options")
      if (fields.length === 0) return [name]
      // The fields that were required then must still be enough.
      if (shapes.length > 1) return [name, ...shapes.flatMap((shape) => leastOf(name, shape)), ...fields]
      const required = Object.entries(shapes[0]!).flatMap(([field, { isOptional }]) => isOptional ? [] : `"${field}"`)
      return [`Fits<${required.length === 0 ? "{}" : `Pick<${name}, ${required.join(" | ")}>`}, ${name}>`, ...fields]
    }
    const alias = node.type === "TSTypeAliasDeclaration" ? this.text(item, node.typeAnnotation) : ""
    const isAnswer = new RegExp(`\\b${item.name.replace(/.*\./, "")}\\b`).test(this.answers)
    const bases = node.type === "TSInterfaceDeclaration" ? node.extends.map((base) => textOf(item, base)) : []
    return [
      isChoice(alias) || isPassedByPrograms(alias) ? `Fits<${alias}, ${name}>` : name,
      ...bases.filter((base) => builtInBase.test(base)).map((base) => `Fits<${name}, ${base}>`),
      ...this.fields(name, shapes, isAnswer ? "answer" : "other")
    ]
  }

  /** Programs pass options, and call the functions of a result. */
  private fields(of: string, shapes: Shapes, role: "options" | "answer" | "other"): ReadonlyArray<string> {
    return [...new Set(shapes.flatMap((shape) => Object.keys(shape)))].flatMap((name) => {
      const found = shapes.flatMap((shape) => shape[name] ?? [])
      const type = [...new Set(found.map(({ type }) => type))].join(" | ")
      const field = found.length === shapes.length ? `${of}["${name}"]` : `Field<${of}, "${name}">`
      if (isChoice(type) || role === "options" && !/\bany\b/.test(type)) return `Fits<${type}, ${field}>`
      const call = role === "answer" ? found[0]?.call : undefined
      if (call !== undefined) return `Fits<${field}, ${call}>`
      const members = found.length === 1 ? found[0]!.members ?? [] : []
      return [field, ...members.map((member) => `NonNullable<${field}>["${member}"]`)]
    })
  }

  private value(item: Item, name: string, type: TSType | undefined): string {
    const call = type === undefined ? undefined : this.call(item, type)
    return call === undefined ? `typeof ${name}` : `Fits<typeof ${name}, ${call}>`
  }

  private shapesOfStatement(item: Item, node: Statement): Shapes {
    if (node.type === "TSTypeAliasDeclaration") return this.shapesOf(item, node.typeAnnotation)
    if (node.type === "TSInterfaceDeclaration") {
      const inherited = node.extends.map(({ expression, typeArguments }) =>
        this.shapesOfReference(item, expression, typeArguments?.params ?? [])
      )
      return together([...inherited, [this.fieldsOf(item, node.body.body)]])
    }
    if (node.type !== "ClassDeclaration") return [{}]
    const schema = node.superTypeArguments?.params[1]
    const members = node.body.body.flatMap((member) =>
      "key" in member && !member.computed && !member.static ? [[textOf(item, member.key), unknown] as const] : []
    )
    return together([
      schema?.type === "TSTypeReference" ? this.shapesOfSchema(item, schema.typeArguments?.params[1]) : [{}],
      [Object.fromEntries(members)]
    ])
  }

  private shapesOf(item: Item, type: TSType): Shapes {
    switch (type.type) {
      case "TSParenthesizedType":
        return this.shapesOf(item, type.typeAnnotation)
      case "TSUnionType":
        return type.types.flatMap((each) => this.shapesOf(item, each))
      case "TSIntersectionType":
        return together(type.types.map((each) => this.shapesOf(item, each)))
      case "TSTypeLiteral":
        return [this.fieldsOf(item, type.members)]
      case "TSTypeReference":
        return this.shapesOfReference(item, type.typeName, type.typeArguments?.params ?? [])
      case "TSTypeQuery": {
        // `type Token = typeof Token.Type`, after `const Token: Schema.Struct<…>`.
        const schema = item.source.program.body.map(typeOfConstant).find((each) => each?.type === "TSTypeReference")
        return schema?.type === "TSTypeReference" ? this.shapesOfSchema(item, schema.typeArguments?.params[0]) : [{}]
      }
      default:
        return [{}]
    }
  }

  private shapesOfReference(item: Item, name: Node, types: ReadonlyArray<TSType>): Shapes {
    const [of, keys] = types
    const how = textOf(item, name)
    if ((how === "Omit" || how === "Pick") && of !== undefined && keys !== undefined) {
      const isKept = (field: string) => textOf(item, keys).includes(`"${field}"`) === (how === "Pick")
      return this.shapesOf(item, of).map((shape) =>
        Object.fromEntries(Object.entries(shape).filter(([field]) => isKept(field)))
      )
    }
    const found = this.find(item, how)
    const declaration = found?.source.program.body.find(({ type }) => type !== "VariableDeclaration")
    // `type Guarded = Guard.Guarded` is of a module that no program can import.
    return found === undefined || found === item || declaration === undefined
      ? [{}]
      : this.shapesOfStatement(found, declaration)
  }

  private shapesOfSchema(item: Item, fields: TSType | undefined): Shapes {
    if (fields?.type !== "TSTypeLiteral") return [{}]
    return [
      Object.fromEntries(
        fields.members.flatMap((member) =>
          member.type === "TSPropertySignature" && member.typeAnnotation !== null
            ? [[textOf(item, member.key), {
              ...unknown,
              type: decoded(textOf(item, member.typeAnnotation.typeAnnotation))
            }]]
            : []
        )
      )
    ]
  }

  private fieldsOf(item: Item, members: ReadonlyArray<TSSignature>): Readonly<Record<string, Field>> {
    return Object.fromEntries(members.flatMap((member): ReadonlyArray<readonly [string, Field]> => {
      if (member.type === "TSMethodSignature" && !member.computed) {
        const name = textOf(item, member.key)
        return [[name, { isOptional: member.optional, type: "any", call: this.overloads(item, members, name) }]]
      }
      if (member.type !== "TSPropertySignature" || member.typeAnnotation === null) return []
      const type = member.typeAnnotation.typeAnnotation
      const field = { isOptional: member.optional, type: this.text(item, type), call: this.call(item, type) }
      return [[textOf(item, member.key), { ...field, members: membersOf(item, type) }]]
    }))
  }

  /** The type of a function with the parameters of each overload of a method, and any return type. */
  private overloads(item: Item, members: ReadonlyArray<TSSignature>, name: string): string {
    const signatures = members.flatMap((member) =>
      member.type === "TSMethodSignature" && textOf(item, member.key) === name
        ? [this.text(item, member, [member.returnType!.typeAnnotation]).replace(/^\w+\??/, "")]
        : []
    )
    return `{ ${signatures.join("; ")} }`
  }

  /** The type of a function with the same parameters and any return type. */
  private call(item: Item, type: TSType): string | undefined {
    const answers = answersOf(type)
    return answers.length === 0 ? undefined : this.text(item, type, answers)
  }

  /** A type as this program can write it. */
  private text(item: Item, of: Node, answers: ReadonlyArray<Node> = []): string {
    const parameters = new Set<string>()
    const changes = answers.map(({ end, start }) => ({ start, end, text: (): string => "unknown" }))
    visit(item.source, {
      TSTypeParameter: ({ name }) => {
        parameters.add(name.name)
      },
      TSMappedType: ({ key }) => {
        parameters.add(key.name)
      },
      TSTypeLiteral: ({ members }) => {
        // The members are joined on one line, so they need separators.
        for (const { end } of members.slice(0, -1)) changes.push({ start: end, end, text: () => ";" })
      },
      TSTypeReference: (node) => {
        const name = textOf(item, node.typeName)
        const [root = "", member] = name.split(".")
        if (parameters.has(name) || builtIn.test(name)) return
        const found = this.find(item, name)
        if (member !== undefined && root in effect) {
          changes.push({ ...spanOf(node.typeName), text: () => this.importedFrom("effect", name) })
        } else if (found !== undefined) {
          changes.push({ ...spanOf(node.typeName), text: () => this.imported(found) })
        } else {
          changes.push({ ...spanOf(node), text: () => "any" })
        }
      }
    })
    let [text, at] = ["", of.start]
    // The outer before the inner.
    for (const change of changes.sort((a, b) => a.start - b.start || b.end - a.end)) {
      if (change.start < at || change.start === of.end || change.end > of.end) continue
      text += item.source.text.slice(at, change.start) + change.text()
      at = change.end
    }
    text += item.source.text.slice(at, of.end)
    return text.replace(/(?<=[(<])\s+|\s+(?=[)>])|^[|&] /g, "").replace(/\s+/g, " ").replace(/: [|&] /g, ": ")
  }

  /** The export that a name of a signature means: its module may have another name for it, or for the module it is in. */
  private find(item: Item, name: string): Item | undefined {
    const last = name.replace(/.*\./, "")
    const names = [item.name.replace(/[^.]*$/, last), last, `${last}.${last}`]
    // The parent comes before the main entry: `Held` in `effect-lock/promises/jobs` is that of `effect-lock/promises`.
    // A layer's name comes before both, as in `Memory.Options`.
    const layer = name.includes(".") ? [`${main}/layers/${name.split(".")[0]}`] : []
    for (const subpath of [...layer, item.subpath, item.subpath.replace(/\/[^/]*$/, ""), main]) {
      const there = this.items.filter((other) => other.subpath === subpath)
      const found = names.flatMap((each) => there.find((other) => other.name === each) ?? [])[0]
        ?? there.find((other) => other.name.endsWith(`.${last}`))
      if (found !== undefined) return found
    }
    return undefined
  }

  private imported({ name, subpath }: Item): string {
    return this.importedFrom(subpath, name)
  }

  private importedFrom(module: string, name: string): string {
    const names = this.imports.get(module) ?? new Set()
    this.imports.set(module, names.add(name.replace(/\..*/, "")))
    return name
  }
}
