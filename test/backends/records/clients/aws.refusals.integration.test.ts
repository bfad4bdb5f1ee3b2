/** A refusal of AWS names its cure, and quotes no account. The messages are those that AWS sends. */
import { assert, it } from "@effect/vitest"
import { Effect } from "effect"
import * as S3 from "effect-lock/layers/S3"
import { writeFileSync } from "node:fs"
import { backendAt, type Made, tried } from "../../../support/backends/storeLocks.ts"
import { folder } from "../../../support/commandLine.ts"
import { awsOptions, dynalite, minio } from "../../../support/servers/stores.ts"
import { withVariables } from "../../../support/servers/variables.ts"
import { bucket, dynamoTable, type Refusal, webIdentity } from "./awsAndAzureDoubles.ts"

const account = "111122223333"
const key = `arn:aws:kms:us-east-1:${account}:key/1234`
const forbidden = (action: string) =>
  `User: arn:aws:iam::${account}:user/app is not authorized to perform: ${action} on resource: ${key}`
const ofKms = (problem: string, name: string) =>
  `KMS ${problem} error: com.amazonaws.services.kms.model.${name}: ${key}`

const assertFails = (made: Made, expected: RegExp) =>
  Effect.map(tried(made), (message) => {
    assert.match(message, expected)
    assert.notInclude(message, account)
  })

const withoutKeys = Effect.map(bucket(), ({ port }) => {
  const { endpoint, region } = awsOptions(port)
  return S3.make({ bucket: "my-locks", options: { endpoint, region, maxAttempts: 1 } })
})

it.live("S3 names a KMS key that is missing, disabled or forbidden, and other refusals stay as they are", () =>
  Effect.gen(function*() {
    const service = yield* bucket()
    const refusals: ReadonlyArray<readonly [Refusal, RegExp]> = [
      [[400, "KMS.NotFoundException", key], /Misconfigured: KMS\.NotFoundException .*does not exist/],
      [[400, "KMS.DisabledException", key], /Misconfigured: .*enable it$/],
      [[400, "KMS.KMSInvalidStateException", key], /Misconfigured: .*enable it$/],
      [[403, "AccessDenied", forbidden("kms:GenerateDataKey")], /Unauthorized: .*the key's own policy$/],
      [[403, "AccessDenied", forbidden("s3:PutObject")], /Unauthorized: .*s3:PutObject.*AES256/],
      [[503, "KMS.DisabledException", key], /Throttled/]
    ]
    for (const [refusal, expected] of refusals) {
      service.refuse = ({ method }) => method === "PUT" ? refusal : undefined
      yield* assertFails(backendAt(minio.url(service.port)), expected)
    }
  }))

it.live("DynamoDB names a KMS key that is missing, disabled or forbidden", () =>
  Effect.gen(function*() {
    const service = yield* dynamoTable()
    const refusals: ReadonlyArray<readonly [Refusal, RegExp]> = [
      [[400, "ValidationException", ofKms("validation", "NotFoundException")], /Misconfigured: .*does not exist/],
      [[400, "ValidationException", ofKms("key disabled", "DisabledException")], /Misconfigured: .*enable it$/],
      [[400, "AccessDeniedException", ofKms("key access denied", "AWSKMSException")], /Unauthorized: .*kms:Decrypt/]
    ]
    for (const [refusal, expected] of refusals) {
      service.refuse = ({ method }) => method === "DescribeTable" ? undefined : refusal
      yield* assertFails(backendAt(dynalite.url(service.port)), expected)
    }
  }))

it.live("a role that does not trust the pod is named", () =>
  Effect.gen(function*() {
    const sts = yield* webIdentity()
    sts.refusal = [403, "AccessDenied", "Not authorized to perform sts:AssumeRoleWithWebIdentity"]
    yield* assertFails(yield* withoutKeys, /Unauthorized: AccessDenied \(HTTP 403\): the role .* trust policy/)
  }))

it.live("a profile without a valid SSO login gets the command that logs in", () =>
  Effect.gen(function*() {
    const HOME = yield* folder
    const AWS_CONFIG_FILE = `${HOME}/config`
    writeFileSync(
      AWS_CONFIG_FILE,
      `[default]\nsso_session = work\nsso_account_id = ${account}\nsso_role_name = locks\n`
        + "[sso-session work]\nsso_region = us-east-1\nsso_start_url = http://127.0.0.1:1/start\n"
    )
    yield* withVariables({ HOME, AWS_CONFIG_FILE, AWS_ACCESS_KEY_ID: undefined, AWS_PROFILE: undefined })
    yield* assertFails(yield* withoutKeys, /Unauthorized: the SSO login .* run `aws sso login`/)
  }))
