/**
 * Loads the driver of MongoDB.
 */
import type * as Mongodb from "mongodb"
import { type Driver, load } from "./load.ts"

export const mongodb: Driver<typeof Mongodb> = load("mongodb", ["MongoClient"], async () => {
  try {
    return await import("mongodb")
  } catch (error) {
    return Promise.reject(error)
  }
})
