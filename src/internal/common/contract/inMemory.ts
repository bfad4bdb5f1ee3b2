/** Begins the name of each backend of `Doubles.like`. */
export const doublePrefix = "memory-like-"

/**
 * Whether the backend with this name lives in this process, so that only a simulated fault can delay its answers. A test
 * double that wraps such a backend keeps its name, and so matches too.
 */
export const isInMemory = (backend: string | undefined): boolean =>
  backend === "memory" || backend === "always-contended" || backend?.startsWith(doublePrefix) === true
