/** What the tests use of `redlock` 4, which has no types of its own. */
declare module "redlock" {
  class Redlock {
    constructor(clients: ReadonlyArray<unknown>, options: { readonly retryCount: number })
    lock(resource: string, ttl: number): Promise<{ unlock(): Promise<void> }>
  }
  export = Redlock
}
