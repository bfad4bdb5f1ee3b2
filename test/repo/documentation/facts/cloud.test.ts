import { Duration } from "effect"
import { grace } from "../../../../src/backends/gcs/expiry.ts"
import { readInterval } from "../../../../src/backends/kubernetes/bearerToken.ts"
import { facts, numberIn, textIn } from "../facts.ts"

const source = (layer: string) => `src/layers/${layer}.ts`
const millisIn = (file: string, pattern: RegExp) => () => Duration.millis(numberIn(file, pattern)())
const minTtlOf = (layer: string) => millisIn(source(layer), /const minTtl = ([\d_]+)/)
const longestPollOf = (layer: string) => () => textIn(source(layer), /Schedule\.spaced\("(.*?)"\)/)

facts("docs/backends/etcd.md", [
  [/etcd (\S+) or newer/, () => textIn(source("../backends/etcd/errors"), /etcd (\S+) or newer is required/)],
  [/`ttl` is at least (\d+ seconds)/, minTtlOf("Etcd")]
])

facts("docs/backends/file.md", [
  [/`ttl` is at least (\d+ ms)/, millisIn(source("File"), /const minTtl = .*Math\.max\((\d+)/)],
  [/`olderThan` is at least (\d+ minutes)/, millisIn(source("File"), /age\.success >= ([\d_]+)/)],
  [/within (\d+ seconds) if it waits/, () => textIn("src/LockOptions.ts", /Schedule\.spaced\("(.*?)"\)/)],
  [/mode 0(\d+)/, () => textIn(source("../backends/file/disk"), /directory: 0o(\d+)/)]
])

facts("docs/backends/gcs.md", [
  [/`ttl` is (\d+ seconds) by default/, () => textIn(source("Gcs"), /^ {2}ttl: "(.*?)"/m)],
  [/by default, and at least (\d+ seconds)/, minTtlOf("Gcs")],
  [/`maxSkew` \((\d+ seconds)\)/, () => textIn(source("Gcs"), /maxSkew === undefined \? "(.*?)"/)],
  [/for every (\d+) objects/, numberIn(source("../backends/gcs/api"), /const longestPage = (\d+)/)],
  [/`ttl` plus (\d+ seconds)/, Duration.millis(grace)],
  [/at most (\d+ seconds) apart/, longestPollOf("Gcs")]
])

facts("docs/backends/kubernetes.md", [
  [/`ttl` is at least (\d+ seconds)/, minTtlOf("Kubernetes")],
  [/within (\d+ seconds) of each other/, () => textIn(source("Kubernetes"), /raw: Duration\.Input = "(.*?)"/)],
  [/read again once (a minute)/, Duration.millis(readInterval)],
  [/at most (\d+ seconds) apart/, longestPollOf("Kubernetes")]
])
