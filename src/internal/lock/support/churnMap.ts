/**
 * A long-lived map for short-lived values, such as one for each lock call.
 *
 * V8 replaces a Map's hash table after some deletions. A replaced table in the old generation keeps its entries alive
 * until a full garbage collection, even those that are deleted later. So each value is in a box that `delete` empties.
 */

/** Keeps its entries in insertion order. Keys are primitives, because a replaced table still retains them. */
export class ChurnMap<K extends string | number, V> {
  private readonly boxes = new Map<K, { value: V | undefined }>()

  get size(): number {
    return this.boxes.size
  }

  get(key: K): V | undefined {
    return this.boxes.get(key)?.value
  }

  set(key: K, value: V): void {
    this.boxes.set(key, { value })
  }

  delete(key: K): void {
    const box = this.boxes.get(key)
    if (box !== undefined) box.value = undefined
    this.boxes.delete(key)
  }

  keys(): Array<K> {
    return [...this.boxes.keys()]
  }

  /** Returns a snapshot, so the map may change while the caller iterates. */
  values(): Array<V> {
    return Array.from(this.boxes.values(), ({ value }) => value!)
  }
}
