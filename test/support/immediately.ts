/** The options of a fork whose fiber runs until it first waits, before the test goes on. */
export const immediately = { startImmediately: true } as const
