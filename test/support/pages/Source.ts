/** Parses a source file, for the checks that read code. */
import type { Comment, Program, VisitorObject } from "oxc-parser"
import { parseSync, Visitor } from "oxc-parser"

export interface Source {
  /** From the root of the repository, with `/`. */
  readonly path: string
  readonly text: string
  readonly program: Program
  readonly comments: ReadonlyArray<Comment>
}

export const parse = (path: string, text: string): Source => {
  const { comments, errors, program } = parseSync(path, text, { sourceType: "module" })
  if (errors.length > 0) throw new Error(`${path} can't be parsed: ${errors.map((error) => error.message).join("; ")}`)
  return { path, text, program, comments }
}

export const visit = (source: Source, visitor: VisitorObject): void => new Visitor(visitor).visit(source.program)

/** `path:line: claim`, clickable in most terminals. */
export const at = (source: Source, node: { readonly start: number }, claim: string): string =>
  `${source.path}:${source.text.slice(0, node.start).split("\n").length}: ${claim}`
