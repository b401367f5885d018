/** The parts that know this host's Docker containers. */
import type { Scope } from '../../runtime/scope.ts'
import type { DriverState } from '../context.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { startChecks } from './checks.ts'
import { DockerDirectory } from './directory.ts'
import { Identifier } from './identify.ts'
import { Inspections } from './inspections.ts'
import { Inventory } from './inventory.ts'
import { PendingEndpoints } from './pending.ts'
import { ContainerRecords } from './records.ts'
import { Selector } from './select.ts'

/** The dependencies of the parts. */
export interface ContainersDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly engine: Pick<KnownEngine, 'mayExist'>
  readonly stateDir: string
  readonly dockerSocket: string
  /** The directory under which the agent sees the host's files, or empty for `/`. */
  readonly root: string
}

/** The started parts. */
export interface Containers {
  readonly records: ContainerRecords
  readonly inspections: Inspections
  readonly directory: DockerDirectory
  readonly identifier: Identifier
  readonly selector: Selector
  /** Returns the notes of `midonet status`. */
  readonly notes: () => readonly string[]
}

/** Starts the parts and their loops. */
export function startContainers(scope: Scope, dependencies: ContainersDependencies): Containers {
  const { state, docker, engine, stateDir, dockerSocket, root } = dependencies
  const { store } = state
  const records = new ContainerRecords(scope, { store, stateDir })
  const inspections = new Inspections(scope, { docker, store, records })
  const directory = new DockerDirectory(scope, { docker, records, root, dockerSocket })
  const identifier = new Identifier(scope, { docker, records, directory, engine })
  new Inventory(scope, { docker, records, directory, identifier })
  new PendingEndpoints(scope, { state, docker, records, inspections, identifier })
  const notes = startChecks(scope, { store, docker, records, inspections, identifier })
  const selector = new Selector({ reader: store, names: docker.names, records })
  return { records, inspections, directory, identifier, selector, notes }
}
