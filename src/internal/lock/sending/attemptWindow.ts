/**
 * How many attempts may be in flight, below the size of the pool.
 *
 * If the server or this process is the bottleneck, more attempts only make each request slower, until renewals time out.
 * So the window starts small. It grows by one for each attempt that is answered quickly, and shrinks by one for each
 * slow one. It never holds back a renewal or a release.
 *
 * A distant server is slow for each attempt, however few there are. A burst of first attempts gets extra room there,
 * while they are hardly slower than its fastest. Too many show only a round later, and are then up to three times as
 * slow. So there is no extra room from a third of the timeout on, and it halves at each slower attempt.
 */

const smallest = 8

/** The window of one backend instance. Times are milliseconds. */
export class AttemptWindow {
  private readonly largest: number
  private usual = smallest
  private extra = 0
  /** What counts as quick. It follows a server that is slow even at the smallest size. */
  private quick = Infinity
  /** The fastest attempt of this burst. Load never raises it. */
  private fastest = Infinity

  constructor(largest: number) {
    this.largest = largest
  }

  get size(): number {
    return this.usual + this.extra
  }

  /** An attempt that had to wait for its connection has ended, `took` after it was sent. */
  onEnded(took: number, budget: number, isAnswered: boolean): void {
    const isSlow = took > Math.min(Math.max(budget / 20, 3 * this.quick), budget / 4)
    if (isAnswered) this.quick = isSlow && this.usual === smallest ? took : Math.min(this.quick, took)
    if (isSlow) this.usual = Math.max(this.usual - 1, smallest)
    else if (isAnswered && this.usual < this.largest) this.usual++
  }

  /** A first attempt has ended, while others wait. */
  onBurst(took: number, budget: number, isAnswered: boolean): void {
    if (isAnswered) this.fastest = Math.min(this.fastest, took)
    if (!isAnswered || took > Math.min(1.2 * this.fastest, budget / 3)) this.extra = Math.floor(this.extra / 2)
    else if (took > budget / 4) this.extra += 0.5
  }

  /** No first attempt waits. */
  onBurstOver(): void {
    this.fastest = Infinity
    this.extra = 0
  }
}
