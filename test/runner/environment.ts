/** The variables of a job. A job inherits only those that are listed here, so no other one can change its result. */
import type { Shard } from './job.ts'

export type Environment = Readonly<Record<string, string>>

/** The variables that describe the machine, and its access to package registries. */
const ofMachine = [
  /^(PATH|HOME|USER|LOGNAME|LANG|TERM|TMPDIR|XDG_CACHE_HOME)$/,
  /^(NODE_EXTRA_CA_CERTS|SSL_CERT_(FILE|DIR)|GIT_SSL_CAINFO|(CURL|REQUESTS)_CA_BUNDLE)$/,
  /^((https?|no)_proxy|PIP_(CERT|INDEX_URL))$/i,
  /^DEBIAN_(ARCHIVE|SECURITY_ARCHIVE|KEYRING)$/,
  /^npm_config_(registry|cache|cafile|userconfig|proxy|https_proxy|noproxy)$/i,
]

/** The variables with which a developer changes a job. A run with one of them is not recorded. */
const ofDeveloper = [
  /^(SEED|RUNS|SOAK_SECONDS|HISTORY(_\w+)?|ROUND_TRIPS?|PODMAN_VERSION)$/,
  /^(REWRITE|STORY|PICTURES|DEBUG|MIDONET_\w+)$/,
]

function pick(patterns: readonly RegExp[], env: NodeJS.ProcessEnv): Environment {
  return Object.fromEntries(
    Object.entries(env).flatMap(([name, value]) =>
      value !== undefined && patterns.some((pattern) => pattern.test(name)) ? [[name, value]] : [],
    ),
  )
}

export const machineVariables = (env = process.env): Environment => pick(ofMachine, env)
export const developerVariables = (env = process.env): Environment => pick(ofDeveloper, env)

/** The variables of `effort.ts` for the largest form of a test. */
export const fullSize = { MIDONET_LONG: '1', MIDONET_FULL_SIZE: '1' } as const

/** The variables of `effort.ts` for the jobs of a shard. */
export function effortOf(shard: Shard): Environment {
  if (shard === 'optional' || shard === 'search') return fullSize
  return shard === 'default' || shard === 'features' ? {} : { MIDONET_LONG: '1' }
}
