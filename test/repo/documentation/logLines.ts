/** Finds the package's log lines in its source. `…` stands for text that is only known at run time. */
import type { Expression, Node } from "oxc-parser"
import { type Source, visit } from "../../support/pages/Source.ts"

export interface LogLine {
  readonly file: string
  readonly level: string
  readonly text: string
}

/** A call's log level: from its name for Effect's functions, or from its argument for the core's. */
const levelOf = (name: string, args: ReadonlyArray<Node>): string | undefined => {
  if (name === "warn" || name === "warnIn") return "Warning"
  const [, own] = /^log(Debug|Info|Warning|Error)$/.exec(name) ?? []
  const given = args.map((each) => each.type === "ConditionalExpression" ? each.alternate : each)
    .flatMap((each) => each.type === "Literal" ? [String(each.value)] : [])
  return own ?? given.find((value) => /^(Debug|Info|Warning|Error)$/.test(value))
}

export const logLinesOf = (source: Source): ReadonlyArray<LogLine> => {
  const constants = new Map<string, Expression>()
  const lines: Array<LogLine> = []
  visit(source, {
    VariableDeclarator: ({ id, init }) => {
      if (id.type === "Identifier" && init !== null) constants.set(id.name, init)
    }
  })
  /** The texts that an expression can have. None if it is not a string. */
  const textsOf = (node: Node, isWhole = true): ReadonlyArray<string> => {
    switch (node.type) {
      case "Literal":
        return typeof node.value === "string" ? [node.value] : []
      case "TemplateLiteral":
        return node.quasis.reduce<ReadonlyArray<string>>((sofar, { value }, i) => {
          const expression = node.expressions[i]
          const [inner = "…"] = expression?.type === "Identifier" ? textsOf(expression, false) : []
          return sofar.map((text) => `${text}${value.cooked}${expression === undefined ? "" : inner}`)
        }, [""])
      case "BinaryExpression":
        return textsOf(node.left).flatMap((left) => textsOf(node.right).map((right) => `${left}${right}`))
      case "ParenthesizedExpression":
        return textsOf(node.expression, isWhole)
      case "ConditionalExpression":
        return isWhole ? [...textsOf(node.consequent), ...textsOf(node.alternate)] : []
      case "Identifier": {
        const value = constants.get(node.name)
        return value === undefined || value === node ? [] : textsOf(value, isWhole)
      }
      default:
        return []
    }
  }
  visit(source, {
    CallExpression: ({ arguments: args, callee }) => {
      const inner = callee.type === "CallExpression" ? callee.callee : callee
      const name = inner.type === "Identifier"
        ? inner.name
        : inner.type === "MemberExpression" && inner.property.type === "Identifier"
        ? inner.property.name
        : ""
      const level = levelOf(name, args)
      if (level === undefined || !/^(sayOn|say|tell|warn|warnIn|log.*)$/.test(name)) return
      for (const text of args.flatMap((each) => textsOf(each))) {
        const plain = text.replaceAll(/…[^ ]?…/g, "…").replaceAll("……", "…").trim()
        // Leaves out the level, and texts that are only passed on.
        if (/[a-z] [a-z]/.test(plain)) lines.push({ file: source.path, level, text: plain })
      }
    }
  })
  return lines
}
