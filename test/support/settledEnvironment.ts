/**
 * Makes Effect's default `ConfigProvider` copy the environment before any test runs. The provider keeps its first copy,
 * and files share a process, so a variable that one test set for a moment would otherwise reach every later test.
 */
import { Config, Effect } from "effect"

Effect.runSync(Config.option(Config.String("PATH")))
