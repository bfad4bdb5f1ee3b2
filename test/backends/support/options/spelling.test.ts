/** Which spellings of a location are odd, and the warnings about them. */
import { assert, describe, it } from "@effect/vitest"
import { ConfigProvider, Effect } from "effect"
import { type LocationOption, warnOfSpelling } from "../../../../src/backends/support/options/spelling.ts"
import { logged } from "../../../support/logged.ts"

const options: ReadonlyArray<LocationOption> = [
  "namespace",
  "objectPrefix",
  "keyPrefix",
  "directory",
  "table",
  "database"
]

const linesOf = (...given: Parameters<typeof warnOfSpelling>) =>
  Effect.map(logged(warnOfSpelling(...given)), ({ lines }) => lines)

describe("an odd spelling", () => {
  const odd: ReadonlyArray<readonly [LocationOption, value: string, oddity: string, remedy: string]> = [
    ["namespace", "\"billing\"", "quotes", "Write billing"],
    ["namespace", "'billing", "quotes", "Write billing"],
    ["namespace", "“billing”", "quotes", "Write billing"],
    ["namespace", "\"\"", "quotes", "Leave it out"],
    ["namespace", "billing  ", "a space at its start or end", "Write billing"],
    ["namespace", "\" billing\" # ours", "a comment and quotes and a space at its start or end", "Write billing"],
    ["namespace", "billing;", "a comma or semicolon at its end", "Write billing"],
    ["namespace", "\ufeffbilling", "a byte order mark", "Write billing"],
    ["namespace", "bil\u200bling", "an invisible character", "Write billing"],
    ["namespace", "billing\u200d", "an invisible character", "Write billing"],
    ["namespace", "my\u00a0app", "an unusual space", "Write my app"],
    ["namespace", "my%20app", "percent-encoding", "Write my app"],
    ["namespace", "cafe\u0301", "letters that are not in Unicode's form NFC", "Write caf\u00e9"],
    ["namespace", "billing/", "a slash at its start or end", "Write billing"],
    ["namespace", "/billing", "a slash at its start or end", "Write billing"],
    ["namespace", "eu//billing", "a doubled slash", "Write eu/billing"],
    ...["${APP}", "app-$STAGE", "$app", "$(APP)", "{{ app }}", "%APP%", "app-undefined"].map((value) =>
      ["namespace", value, "a variable that was not expanded", "Write the variable's value"] as const
    ),
    ["objectPrefix", "locks", "no slash at its end", "Write locks/"],
    ["objectPrefix", "app/v2", "no slash at its end", "Write app/v2/"],
    ["objectPrefix", "\"locks\"", "quotes and no slash at its end", "Write locks/"],
    ["objectPrefix", "locks//", "a doubled slash", "Write locks/"],
    ["objectPrefix", "./locks/", "./ in it", "Write locks/"],
    ["keyPrefix", "app:\r", "a carriage return", "Write app:"],
    ["table", "\"jobs\".\"locks\"", "quotes", "Write jobs.locks"],
    ["database", "'app'", "quotes", "Write app"],
    ["directory", "\"/var/lock/app\"", "quotes", "Write /var/lock/app"],
    ["directory", "/var/lock/app\n", "an invisible character", "Write /var/lock/app"],
    ["directory", "~/locks", "a ~ that was not expanded", "Write an absolute path"],
    ["directory", "/~/locks", "a ~ that was not expanded", "Write an absolute path"],
    ["directory", "var/lock/app", "a relative path", "Write an absolute path"],
    ["directory", "$HOME/locks", "a variable that was not expanded", "Write the variable's value"]
  ]
  for (const [option, value, oddity, remedy] of odd) {
    it.effect(`the warning about ${option} ${JSON.stringify(value)} names the mistake and its remedy`, () =>
      Effect.gen(function*() {
        const lines = yield* linesOf(option, value)
        assert.lengthOf(lines, 1)
        assert.include(lines[0], ` has ${oddity}. It is used as written`)
        assert.include(lines[0], `. ${remedy} instead, in all processes together`)
      }))
  }
})

describe("a warning", () => {
  it.effect("an ordinary spelling causes no warning", () =>
    Effect.gen(function*() {
      const meant: Readonly<Record<LocationOption, ReadonlyArray<string>>> = {
        namespace: [
          "",
          "billing",
          "Billing",
          "eu/billing",
          "my app",
          "app#1",
          "bob's app",
          "100%",
          "请求",
          "👩‍💻",
          "می‌شود"
        ],
        objectPrefix: ["", "locks/", "a/b/", "app-", "app:", "app_", "app.", "env=prod/", "app="],
        keyPrefix: ["", "app", "app:", "{app}:", "app/"],
        directory: ["/var/lock/app", "/var//lock/app/", "./locks", "../locks", ".", "C:\\Users\\RUNNER~1\\locks"],
        table: ["effect_lock", "jobs.Locks", "app$locks"],
        database: ["app"]
      }
      for (const option of options) {
        for (const value of meant[option]) assert.deepStrictEqual(yield* linesOf(option, value), [], value)
      }
    }))

  it.effect("a warning shows the resulting location, and escapes invisible characters", () =>
    Effect.gen(function*() {
      assert.deepStrictEqual(yield* linesOf("objectPrefix", "locks"), [
        "objectPrefix \"locks\" has no slash at its end. It is used as written: the objects' names begin with "
        + "\"locksn-\". Write locks/ instead, in all processes together: two spellings do not exclude each other. "
        + "To keep it, set EFFECT_LOCK_ACCEPT_SPELLING=objectPrefix"
      ])
      assert.include((yield* linesOf("directory", "~/a", "/srv/~/a"))[0], "the locks are in \"/srv/~/a\"")
      assert.include((yield* linesOf("namespace", "a\u200bb\u00a0"))[0], "\"a\\u{200b}b\\u{a0}\"")
    }))

  it.effect("a warning shows no secret", () =>
    Effect.gen(function*() {
      const values = [
        "\"redis://:s3cr3t@host\"",
        "app # s3cr3t",
        "appDB_PASSWORD=s3cr3t",
        "AccountKey=s3cr3t;",
        "redis%3A%2F%2F%3As3cr3t%40host",
        "app%20%23%20s3cr3t"
      ]
      for (const option of options) {
        for (const value of values) {
          const lines = yield* linesOf(option, value, `/srv/${value}`)
          assert.lengthOf(lines, 1)
          assert.notInclude(lines[0], "s3cr3t")
        }
      }
    }))

  it.effect("EFFECT_LOCK_ACCEPT_SPELLING silences only the options that it lists", () =>
    Effect.gen(function*() {
      assert.isEmpty(yield* linesOf("objectPrefix", "locks"))
      assert.isEmpty(yield* linesOf("directory", "locks"))
      assert.lengthOf(yield* linesOf("namespace", "app "), 1)
    }).pipe(Effect.provideService(
      ConfigProvider.ConfigProvider,
      ConfigProvider.fromUnknown({ EFFECT_LOCK_ACCEPT_SPELLING: "objectPrefix, directory" })
    )))
})
