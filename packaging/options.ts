/** The command line of `npm run deb` and `npm run plugin`. */
import { withoutEtcd } from './etcd.ts'

/** The variant of a package. */
export interface BuildOptions {
  /** Downloads the current Debian packages instead of using the shared cache. */
  readonly isRelease?: boolean
  readonly omitsEtcd?: boolean
}

/** Separates the flags from the other words. */
export function parseWords(words: readonly string[]): {
  names: readonly string[]
  options: BuildOptions
} {
  // Without `--` before it, npm keeps the flag and passes it in the environment.
  const omitsEtcd = words.includes(withoutEtcd) || process.env.npm_config_without_etcd === 'true'
  return { names: words.filter((word) => word !== withoutEtcd), options: { omitsEtcd } }
}
