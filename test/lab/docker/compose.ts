/** The versions of Compose that the tests run. */
import { writeFileSync } from 'node:fs'
import { downloaded } from '../../downloads/catalog.ts'
import type { Engine, Result } from '../engine.ts'

const plugin = 'usr/libexec/docker/cli-plugins/docker-compose'

/** The programs of Debian 12, Debian 13, Debian unstable and conda-forge. All but the first need a download. */
export const composePrograms = {
  '1.29': () => '/usr/bin/docker-compose',
  '2.26': () => `${downloaded('docker-trixie')}/${plugin}`,
  '2': () => `${downloaded('docker-sid')}/${plugin}`,
  '5': () => `${downloaded('conda-compose')}/bin/docker-compose`,
} as const

export type ComposeVersion = keyof typeof composePrograms

/** Runs Compose on a machine with the text of a file. */
export function composeWith(
  engine: Engine,
  version: ComposeVersion,
  text: string,
  ...words: string[]
): Promise<Result> {
  const file = '/run/compose.yaml'
  writeFileSync(`/proc/${engine.pid}/root${file}`, text)
  // The engine of Debian 12 is older than the API version that Compose 5 asks for by default.
  const api = process.env.MIDONET_ENGINE_ROOT ? [] : ['DOCKER_API_VERSION=1.41']
  return engine.run('env', ...api, composePrograms[version](), '-f', file, ...words)
}
