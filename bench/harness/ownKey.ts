/**
 * A key that no other process of the benchmark uses. An earlier process may have been killed while it held a lock.
 */
export const ownKey = (name: string | number): string => `bench-${process.pid}-${name}`
