/** A user's project, for testRunners.integration.test.ts. */
export default { test: { include: ["app.ts"], testTimeout: 600_000, cache: false } }
