/** What the table's test and its processes tell each other. */

export const roles = ["caller", "waiter", "holder", "job", "leader"] as const

export type Role = typeof roles[number]

/** A process that was running before the fault, one that starts during it, and one that starts after it. */
export type Subject = "running" | "starting" | "control"

export interface Settings {
  readonly subject: Subject
  /** The row's name. */
  readonly backend: string
  readonly url: string
  /** The file of an authority that the process trusts, for drivers whose URL cannot name one. */
  readonly ca: string | undefined
  /** A file that the layer's source of credentials reads each time. The source throws if the file is missing. */
  readonly source: string | undefined
}

export interface Failure {
  /** The reason of a `LockBackendError`, another error's tag, or `Defect`. */
  readonly kind: string
  readonly message: string
}

/** One line of a process's output. `at` is a time on the machine's clock. */
export type Event =
  & { readonly at: number }
  & (
    | { readonly _tag: "Loaded" }
    | { readonly _tag: "Playing"; readonly roles: ReadonlyArray<Role> }
    | { readonly _tag: "Worked"; readonly role: Role }
    /** A call has failed, and the role makes another. */
    | { readonly _tag: "Failed"; readonly role: Role; readonly failure: Failure }
    /** The role has ended. If the layer could not be built, all roles have. */
    | { readonly _tag: "Ended"; readonly role: Role | "layer"; readonly failure: Failure }
    | { readonly _tag: "Logged"; readonly text: string }
  )
