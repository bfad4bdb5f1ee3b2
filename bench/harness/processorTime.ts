/** The user and system processor time of this process so far, in microseconds. */
export const processorTime = (): number => {
  const { system, user } = process.cpuUsage()
  return system + user
}
