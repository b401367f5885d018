/** The start of containers that Docker has given up on because of this driver. */
import { basename, join } from 'node:path'
import type { Core, Feature } from '../core/core.ts'
import type { Scope } from '../runtime/scope.ts'
import { Starter } from './starter.ts'

/** Starts the feature. */
export function startRestarts(
  scope: Scope,
  core: Pick<Core, 'settings' | 'store' | 'docker' | 'driverCalls'>,
): Feature {
  const { settings, store, docker, driverCalls } = core
  new Starter(scope, {
    store,
    docker,
    driverCalls,
    driver: basename(settings.pluginSocket, '.sock'),
    file: join(settings.stateDir, 'failed-starts'),
  })
  return {}
}
