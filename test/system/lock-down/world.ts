/** The machine and the services of the lock-down tests. */
import test from 'ava'
import type { ComposeVersion } from '../../lab/docker/compose.ts'
import { ComposeFolder, installCommands } from '../../lab/docker/compose-folder.ts'
import { image } from '../../lab/engine.ts'
import { RoundTripWorld } from '../../lab/round-trip/world.ts'
import { Application } from './application.ts'

/** The settings of a service that greets on port 80. */
export const server = `image: ${image}, stop_signal: SIGKILL, command: "nc -ll -p 80 -e echo hello"`

/** Returns a function that creates an application. The machine starts before the first test of the file. */
export function useMachine() {
  let world: RoundTripWorld
  const installed = new Set<ComposeVersion>()
  test.before(async () => {
    world = await RoundTripWorld.start()
  })
  test.after.always(() => world?.close())
  return async (name: string, version: ComposeVersion, files: Record<string, string>) => {
    if (!installed.has(version)) await installCommands(world.engine, [version])
    installed.add(version)
    const project = `${name}${version.replace('.', '')}`
    const folder = new ComposeFolder(world.engine, project, version, version === '5')
    await folder.write(files)
    return new Application(world, folder, project)
  }
}
