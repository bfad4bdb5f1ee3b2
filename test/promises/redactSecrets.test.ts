/** Which parts of an error's text the async logger hides, and which it keeps. */
import { assert, describe, it } from "@effect/vitest"
import { Effect, Random } from "effect"
import { runInNewContext } from "node:vm"
import { redactSecrets } from "../../src/promises/internal/redactSecrets.ts"

describe("redactSecrets", () => {
  const pick = (...texts: ReadonlyArray<string>) =>
    Effect.map(Random.next, (fraction) => texts[Math.floor(fraction * texts.length)]!)

  it.each([
    [String.raw`{"password":"Z\\","token":null,"secret":"Z Z"}`, `{"password":*:*}`],
    [String.raw`{"body":"{\"token\":[\"Z Z\"]}","status":422}`, String.raw`{"body":"{\"token\":*}","status":422}`],
    ["host=h password=Z user=u", "host=h password=* user=u"],
    [String.raw`password = 'Z\' Z''Z Z' user=u`, "password = * user=u"],
    ["AWS_SECRET_ACCESS_KEY=Z/Z cli --token='Z Z\nnext", "AWS_SECRET_ACCESS_KEY=* cli --token=*\nnext"],
    [`{"apiKey":"Z Z","status":401}`, `{"apiKey":*,"status":401}`],
    ["fencingToken=12 accessToken=Z", "fencingToken=12 accessToken=*"],
    ["Bearer Z.Z or authorization: Basic Z==", "Bearer * or authorization: Basic *"]
  ])(
    "hides the labelled value in %j",
    (text, shown) => assert.strictEqual(redactSecrets(text), shown.replaceAll("*", "<redacted>"))
  )

  it.each([
    "api:8443/users/a@example.com",
    "registry:4873/@scope/pkg",
    "ann:123/hunter2@host",
    "ann:hunter2@host/@scope",
    "api:8443,a@example.com"
  ])(
    "shows no host if it is ambiguous, as in %s",
    (rest) => assert.strictEqual(redactSecrets(`https://${rest} failed`), "https://<redacted> failed")
  )

  it.each([
    [`{"url":"/orders?key=Z","error":"quota_exceeded"}`, `{"url":"/orders?* (quota_exceeded)`],
    [`{"pageToken":null,"error":"Forbidden","code":"NO_QUOTA"}`, `{"pageToken":* (Forbidden, NO_QUOTA)`],
    [`{"error":"failed","token":1,"reason":"rateLimited"}`, `{"error":"failed","token":* (rateLimited)`],
    [`<?xml?><Error><Code>SlowDown</Code></Error>`, "<?* (SlowDown)"]
  ])(
    "appends the error codes that a mask covers in %j",
    (text, shown) => assert.strictEqual(redactSecrets(text), shown.replaceAll("*", "<redacted>"))
  )

  const json = JSON.stringify

  it.each([
    json({ url: "/orders?page=2", headers: { cookie: "session=Z" } }),
    json({ isSecret: true, value: "Z" }),
    json({ body: json({ pageToken: 2 }), Authorization: "Bearer Z" }),
    json({ body: json({ token: { id: 1 } }), password: "my Z" }),
    json({ headers: json({ Authorization: "Basic Z+Z==" }) }),
    json({ url: "/login?v=2", code: "ZKWQPT" }),
    json({ url: "/login?v=2", error: "Z9f3k" }),
    json({ secret: { code: "OPEN_Z" } }),
    json({ password: json({ reason: "OPEN_Z" }) }),
    `/login?v=2&state=${json({ code: "OPEN_Z" })}`,
    `{"url":"/orders?ids=["a","b"]&sig=Z"}`,
    `<?xml version="1.0"?><login><password>Z</password></login>`
  ])("hides the secret in %s", (text) => assert.notInclude(redactSecrets(text), "Z"))

  it.effect("hides passwords in escaped JSON, whatever their depth and punctuation", () =>
    Effect.gen(function*() {
      const secret = Effect.map(Effect.replicateEffect(pick(..."Z \\\"',:{}\n"), 5), (all) => all.join(""))
      for (let round = 0; round < 2000; round++) {
        let text = json({ password: yield* secret, apiKey: yield* secret }, undefined, round % 2)
        for (let depth = 0; depth <= round % 3; depth++) text = json({ body: text })
        assert.notInclude(redactSecrets(text), "Z", text)
      }
    }).pipe(Random.withSeed("escaped")))

  it.each([
    json({ url: "/orders?page=2", headers: { Authorization: "Bearer Z" } }),
    json({ url: "/orders?page=2", headers: { Authorization: "Basic Z" } }),
    json({ pageToken: null, password: "my Z" }),
    json({ url: "/login?v=2", dsn: "password='my Z'" }),
    json({ url: "/login?v=2", body: json({ password: "my Z" }) }),
    json({ body: json({ token: { id: 1 }, apiKey: ["my Z", "Z"] }) }),
    json({ body: json({ url: "/login?v=2", Authorization: "Basic Z" }) }),
    "token=Bearer Z",
    `secret="cut off, password=" Z"`,
    String.raw`token\\\":\\\"cut off, secret\":\"Z\\\", Z\"}`
  ])("hides a secret whose label is inside another secret in %s", (text) => assert.notInclude(redactSecrets(text), "Z"))

  it.effect("hides every secret of a request, in any order and at any depth", () =>
    Effect.gen(function*() {
      const fields: ReadonlyArray<readonly [string, unknown]> = [
        ["user", "Ann Lee"],
        ["url", "/orders?key=Z"],
        ["dsn", "postgres://ann:Z@host"],
        ["connection", "host=h password='Z Z' user=u"],
        ["Authorization", "Bearer Z"],
        ["authorization", "Basic Z"],
        ...["Z", "Z Z", "Z? Z", "Z?Z Z", "", null, 1].flatMap((value) => [["token", value], ["pwd", value]] as const)
      ]
      const request = Effect.fnUntraced(function*(depth: number): Effect.fn.Return<object> {
        const entries = (yield* Random.shuffle(fields)).slice(0, 3)
        if (depth > 0) entries.push(["headers", yield* request(depth - 1)], ["body", json(yield* request(depth - 1))])
        return Object.fromEntries(yield* Random.shuffle(entries))
      })
      for (let round = 0; round < 1500; round++) {
        const text = json(yield* request(round % 3))
        assert.notInclude(redactSecrets(text), "Z", text)
      }
    }).pipe(Random.withSeed("requests")))

  it.each([
    [`Get "/orders?token=Z": refused`, `Get "/orders?* refused`],
    [`Get "/orders?token=": refused`, `Get "/orders?* refused`],
    [`{"url":"/orders?page=2","Authorization":"Bearer Z"} was refused`, `{"url":"/orders?* * was refused`],
    [`{"url":"/login?v=2","password":"Z Z","status":"not allowed"}`, `{"url":"/login?*,"status":"not allowed"}`]
  ])(
    "keeps the text after the last secret in %s",
    (text, shown) => assert.strictEqual(redactSecrets(text), shown.replaceAll("*", "<redacted>"))
  )

  it.each([
    "token=",
    `token="a `,
    `token=" `,
    "?pwd='a",
    String.raw`token\":\"a `,
    String.raw`token\":[`,
    String.raw`token\":1`,
    "Bearer ",
    "a://b:?",
    " ",
    "\\"
  ])("reads two million characters of %j in linear time", (unit) => {
    const text = `${unit.repeat(2_000_000 / unit.length)}\npassword=Z`
    // The timeout only ends a quadratic search, which would take many minutes. Vitest cannot interrupt a search.
    const redacted = runInNewContext("redactSecrets(text)", { redactSecrets, text }, { timeout: 120_000 })
    assert.isFalse(redacted.includes("Z"))
  })

  it("keeps text without secrets", () => {
    const text = "Is it down? VALUES (?, ?) a?.b ann@host https://host:8443/a file:///app/node_modules/@scope/a.js:1:2"
    assert.strictEqual(redactSecrets(text), text)
  })

  it.effect("hides logins and queries, whatever punctuation they contain", () =>
    Effect.gen(function*() {
      const secret = Effect.map(
        Effect.replicateEffect(pick("Z", "://", ..."@:/?#&=\"."), 4),
        (all) => `${all.join("")}Z`
      )
      for (let round = 0; round < 2000; round++) {
        const login = yield* pick("", "Z@", `Z:${yield* secret}@`, `:${yield* secret}@`)
        const query = yield* pick("", "?Z", `?key=${yield* secret}`)
        const before = yield* pick("", "at ", "(", "https://other/,")
        const text = `${before}https://${login}${yield* pick("host", "host:1/a", "[::1]/@a")}${query} failed`
        assert.match(redactSecrets(text), /^[^Z]+ failed$/, text)
      }
    }).pipe(Random.withSeed("urls")))
})
