/** What the pages and the tests use of `pg`, which has no types of its own. */
declare module "pg" {
  export interface PoolClient {
    query<Row>(text: string, values?: Array<unknown>): Promise<{ rows: Array<Row>; rowCount: number | null }>
    on(event: "error", listener: (error: Error) => void): this
    release(): void
  }

  export class Pool {
    constructor(options: { readonly connectionString?: string | undefined })
    query: PoolClient["query"]
    connect(): Promise<PoolClient>
    on(event: "error", listener: (error: Error) => void): this
    on(event: "connect", listener: (client: PoolClient) => void): this
    end(): Promise<void>
  }
}
