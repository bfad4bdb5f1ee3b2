import { Effect } from "effect"
import { redisServer } from "../servers/RedisServer.ts"

/** Starts a Redis, and returns a URL with `%40`, at which cron cuts a line, and `&`, at which a shell does. */
export const realUrl = Effect.map(
  redisServer("--requirepass", "s3cr@t"),
  ({ port }) => `redis://:s3cr%40t@127.0.0.1:${port}?connectTimeout=1m&ttl=5m`
)
