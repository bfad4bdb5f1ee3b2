/**
 * The API reference. TypeDoc writes one page for each public module, from the sources and their doc comments.
 */
import * as path from "node:path"
import {
  Application,
  Comment,
  Converter,
  type Reflection,
  ReflectionKind,
  Renderer,
  type TypeDocOptions
} from "typedoc"
import { load, type MarkdownPageEvent, MarkdownTheme, ModuleRouter, type PluginOptions } from "typedoc-plugin-markdown"
import { read, root } from "./pages.ts"

/** Shows a signature, its comment and links to its types, without the sections that repeat it piece by piece. */
class Brief extends MarkdownTheme {
  override getRenderContext(page: MarkdownPageEvent<Reflection>) {
    const context = super.getRenderContext(page)
    const { partials } = context
    const { declaration, hierarchy, member } = partials
    partials.signatureReturns = partials.inheritance = () => ""
    partials.hierarchy = (model, options) => hierarchy(model, options).replace(/^[^]*YieldableError[^]*$/, "")
    partials.declaration = (model, options) => {
      // Drops `= locks.guard`, which is not part of the type.
      delete model.defaultValue
      return declaration(model, options).replace(/^#{4,} [^]*/m, "")
    }
    partials.member = (model, options) => {
      const text = member(model, options)
      const types = [...new Set(/^```ts[^]*?```/.exec(text)?.[0].match(/\b[A-Z]\w+/g))].flatMap((name) => {
        const type = page.model.getChildByName([name]) ?? page.project.getChildByName(["effect-lock", name])
        return type === undefined || type === model ? [] : [`[\`${name}\`](${context.urlTo(type)})`]
      })
      return types.length === 0 ? text : `${text}\n\nTypes: ${types.join(" · ")}`
    }
    return context
  }
}

/** Anchors are names: `#withLock`, `#LockOptions-ttl`. TypeDoc's own have numbers, which change with the source. */
class ByName extends ModuleRouter {
  protected override buildAnchors(target: Reflection) {
    const chain = (part: Reflection): Array<Reflection> => part.parent ? [...chain(part.parent), part] : []
    const [module = target, ...parts] = chain(target)
    const twin = target.parent?.getChildByName([target.name]) === target ? "" : `-${target.kind}`
    const anchor = parts.map(({ name }) => name).join("-") + twin
    this.anchors.set(target, anchor)
    this.fullUrls.set(target, `${this.fullUrls.get(module)}#${anchor}`)
  }
}

const importOf = (module: string): string => {
  const [folder = "", ...rest] = module.split("/")
  const name = path.posix.basename(module)
  if (folder === "layers" || folder === "fences") {
    return `import * as ${name}${folder === "layers" ? "Lock" : "Fence"} from "effect-lock/${module}"`
  }
  if (/^[a-z]/.test(name)) return `import { … } from "effect-lock${name === "index" ? "" : `/${module}`}"`
  return `import { ${name} } from "effect-lock${rest.length === 0 ? "" : `/${folder}`}"`
}

/** Writes the pages, and a list of them for the side bar, to `api` in the folder `pages`. */
export const writeApi = async (pages: string): Promise<void> => {
  const options: TypeDocOptions & PluginOptions = {
    plugin: [load],
    tsconfig: path.join(root, "tsconfig.build.json"),
    entryPoints: [
      ..."Lock Permits Job Leader Once Flight Fence Holder index fromUrl layers/* fences/*".split(" "),
      "testing/{BackendLaws,Doubles,FaultyBackend,RecordLaws,simulation/Simulation,vitest}"
    ].map((module) => `${root.replaceAll(path.sep, "/")}/src/${module}.ts`),
    out: path.join(pages, "api"),
    navigationJson: path.join(pages, "api/navigation.json"),
    entryFileName: "index.md",
    name: "API reference",
    readme: "none",
    router: "by-name",
    theme: "brief",
    logLevel: "Warn",
    // `npm run check` checks them, with a newer TypeScript than TypeDoc can use.
    skipErrorChecking: true,
    validation: { notExported: false },
    excludeInternal: true,
    excludeExternals: true,
    disableSources: true,
    sort: ["source-order"],
    sortEntryPoints: false,
    categoryOrder: ["acquiring", "running", "leading", "layers", "constructors", "*", "errors", "models", "Other"],
    hidePageHeader: true,
    hideBreadcrumbs: true,
    useCodeBlocks: true,
    useCustomAnchors: true,
    expandObjects: true,
    expandParameters: true,
    parametersFormat: "none"
  }
  const app = await Application.bootstrapWithPlugins(options, [])
  app.renderer.defineTheme("brief", Brief)
  app.renderer.defineRouter("by-name", ByName)
  // Shows the signatures that `LocksOn<LockBackend>["guard"]` stands for.
  app.converter.on(Converter.EVENT_CREATE_DECLARATION, (context, reflection) => {
    if (!reflection.kindOf(ReflectionKind.Variable) || reflection.type?.type !== "indexedAccess") return
    const type = context.checker.getTypeOfSymbol(context.getSymbolFromReflection(reflection)!)
    reflection.type = app.converter.convertType(context.withScope(reflection), type)
  })
  app.converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => {
    for (const module of project.children ?? []) {
      // TypeDoc takes the comment at the top of a file only if it has the tag @module.
      const about = /^\/\*\*\n([^]*?) \*\//.exec(read(`src/${module.name}.ts`))?.[1]?.replace(/^ \* ?/gm, "") ?? ""
      const code = `\`\`\`ts\n${importOf(module.name)}\n\`\`\``
      module.comment = new Comment([{ kind: "code", text: `${about}\n${code}` }])
      if (module.name === "index") module.name = "effect-lock"
    }
    // The members that every error class of Effect has.
    for (const member of Object.values(project.reflections)) {
      if (!member.parent?.kindOf(ReflectionKind.Class)) continue
      if (/^(constructor|message|\[.*\])$/.test(member.name)) project.removeReflection(member)
    }
  })
  app.renderer.on(Renderer.EVENT_END_PAGE, (page) => {
    page.contents = (page.contents ?? "")
      // TypeDoc drops the namespace of a type, and `Input` alone is unclear.
      .replace(/(?<=[:|=] |<)Input\b/g, "Duration.Input")
      // A category may have the name of an export, so it needs a separate anchor.
      .replace(/^## (\w)(\w+)$/gm, (_, first, rest) => `## ${first.toUpperCase()}${rest} {#category-${first}${rest}}`)
  })
  const project = await app.convert()
  if (project !== undefined) await app.generateOutputs(project)
  if (project === undefined || app.logger.hasErrors()) throw new Error("TypeDoc failed, see above")
}
