/**
 * How many attempts may be in flight, below the size of the pool.
 *
 * If the server or this process is the bottleneck, more attempts only make each request slower, until renewals time out.
 * So the window starts small. It grows by one for each attempt that is answered quickly, and shrinks by one for each
 * slow one. It never holds back a renewal or a release.
 */

const smallest = 8

/** The window of one backend instance. */
export class AttemptWindow {
  size = smallest
  private readonly largest: number
  /** The shortest time that an attempt has taken, in milliseconds. */
  private fastest = Infinity

  constructor(largest: number) {
    this.largest = largest
  }

  /** An attempt that had to wait for its connection has ended, `took` milliseconds after it was sent. */
  onEnded(took: number, budget: number, isAnswered: boolean): void {
    // No attempt should come near its timeout. But a distant server is slow for each attempt, however few there are.
    const { fastest } = this
    const isSlow = took > Math.min(Math.max(budget / 20, 3 * fastest), Math.max(budget / 4, 1.2 * fastest))
    if (isAnswered) this.fastest = isSlow && this.size === smallest ? took : Math.min(fastest, took)
    if (isSlow) this.size = Math.max(this.size - 1, smallest)
    else if (isAnswered && this.size < this.largest) this.size++
  }
}
