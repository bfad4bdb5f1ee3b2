/**
 * Finds the option of a MongoDB connection string that the driver refuses, without revealing secrets.
 */

/** Whether the connection string option with this name may have a secret as its value. */
export const isSecret = (name: string): boolean =>
  /pass|pwd|properties|token|secret|(key|pfx|session|auth)$/i.test(name)

/**
 * Returns the name of the option that the driver refuses, or `undefined` if that name could be part of a secret. An
 * unescaped `&` makes the rest of a secret look like further options. The refused option is found by dropping options
 * from the end of `url` until the driver accepts the rest.
 */
export const refusedOption = (url: string, isAccepted: (url: string) => boolean): string | undefined => {
  const [, start, query = ""] = /^([^?]*)\?([^@]*)$/.exec(url) ?? []
  const pairs = query.split("&", maxOptions)
  const names = pairs.map((pair) => pair.split("=", 1).join())
  for (let count = pairs.length - 1; start !== undefined && count >= 0; count--) {
    if (!isAccepted(`${start}?${pairs.slice(0, count).join("&")}`)) continue
    const isSafe = /^[A-Za-z][\w-]{0,49}$/.test(names[count] ?? "") && !names.slice(0, count).some(isSecret)
    return isSafe && !isAccepted(`${start}?${pairs.slice(0, count + 1).join("&")}`) ? names[count] : undefined
  }
  return undefined
}

const maxOptions = 50
