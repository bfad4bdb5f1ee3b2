/**
 * The release before parts. To it, `parts` is a field of a later release, and `%shared` is an owner id like any other.
 */
import { Effect } from "effect"
import type { Store } from "../../../src/layers/Records.ts"

/** What such a backend calls the owner of a shared record. */
export const stranger = "%stranger"

/** The store under other names for those two, so that a backend on it treats them as that release does. */
export const knowingNoParts = ({ read, write, ...rest }: Store): Store => ({
  ...rest,
  list: undefined,
  watch: undefined,
  read: (name, timeout) =>
    Effect.map(
      read(name, timeout),
      (found) =>
        found && { ...found, text: found.text.replace(`"parts":`, `"later":`).replace(`"%shared"`, `"${stranger}"`) }
    ),
  write: (name, text, ...more) =>
    write(name, text.replace(`"later":`, `"parts":`).replace(`"${stranger}"`, `"%shared"`), ...more)
})
