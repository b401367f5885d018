/** Docker Engines of other Debian releases, in folders that `engine.ts` runs them from. */
import { packageRoot } from './package-root.ts'

const packages = ['docker.io', 'docker-cli', 'docker-compose', 'iptables', 'ca-certificates']

/** The folder with the engine of Debian's `suite`. @throws RootError */
export function engineRoot(suite: string): string {
  return packageRoot(suite, suite, packages)
}
