/**
 * Translates the errors of Azure Blob Storage and its SDK.
 */
import * as Option from "effect/Option"
import { Throttled, Unauthorized } from "../../../../LockError.ts"
import * as CredentialLapses from "../../../support/errors/credentialLapses.ts"
import { findOrCreate } from "../../../support/errors/placeAdvice.ts"
import * as Requests from "../../clients/requests.ts"

/**
 * Whether a write's condition was not met. Checks Azure's error code rather than the HTTP status, because a leased or
 * immutable blob also answers with 409 or 412.
 */
export const isConditionFailure = ({ code }: Requests.Failure) =>
  code === "ConditionNotMet" || code === "BlobAlreadyExists" || code === "BlobNotFound"

/** Translates a failure of the Azure SDK into the `reason` of a `LockBackendError`. */
export const reasonOf = (
  failure: Requests.Failure,
  container: string,
  credentials: CredentialLapses.CredentialHistory
) => {
  const { code, name = "", statusCode } = failure
  const permissions = "the role Storage Blob Data Contributor, or a signature with the permissions rwdl"
  if (/Credential|Authentication/.test(name)) {
    // Never report an `AggregateAuthenticationError` as an outage. It collects the errors of every credential provider
    // that the SDK tried, and a provider that was never set up can look as if it were down.
    return name !== "AggregateAuthenticationError" && CredentialLapses.isProviderDown(failure)
      ? CredentialLapses.providerDown(`the client's credential (${Requests.safeName(name)})`)
      : CredentialLapses.classifyAuthFailure(credentials, Requests.denied(Requests.safeName(name), permissions))
  }
  if (statusCode === undefined) return Requests.unreachable(failure)
  const errorLabel = `${Requests.safeName(code)} (HTTP ${statusCode})`
  if (statusCode === 401 || code === "AuthenticationFailed") {
    return CredentialLapses.classifyAuthFailure(credentials, Requests.denied(errorLabel, permissions))
  }
  // The account refuses every signature that was made with its keys too, so no other permission would help.
  if (code === "KeyBasedAuthenticationNotPermitted") {
    return new Unauthorized({
      detail:
        `${errorLabel}: the storage account does not allow shared keys. Pass a client that signs in with Microsoft `
        + "Entra ID and has the role Storage Blob Data Contributor, or use a user delegation signature"
    })
  }
  // This code can come from the storage account's firewall, and may be temporary. So it is retryable if the credentials
  // have worked before.
  if (code === "AuthorizationFailure") {
    return CredentialLapses.classifyAuthFailure(
      credentials,
      Requests.denied(errorLabel, `${permissions}, and a way through the account's firewall`)
    )
  }
  // Unlike Azure's other conflicts, this one passes: a holder has renewed its lock during the read.
  if (code === "BlobModifiedWhileReading") {
    return new Throttled({ detail: `${errorLabel}: the blob was written during the read`, retryAfter: Option.none() })
  }
  return statusCode === 409 || statusCode === 412
    ? Requests.misconfiguration(`${errorLabel}: a lock's blob must not be leased, archived or immutable`)
    : Requests.reasonOfStatus(statusCode, errorLabel, {
      permissions,
      missing: findOrCreate({
        kind: "container",
        settings: "storage account and container name",
        creation: `create the container "${container}"`
      })
    })
}
