/** A wrong version of the core, which the oracle of errors must notice. */
export const withStaleOutage = {
  name: "a queue keeps its outage after the backend has refused its head",
  file: "internal/lock/queueing/localQueue.ts",
  find: "this.outage = undefined",
  replace: ""
}

export const mutants = [withStaleOutage]
