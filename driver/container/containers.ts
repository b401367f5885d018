/** The parts that know this host's Docker containers. */
import type { Scope } from '../../runtime/scope.ts'
import type { DriverState } from '../context.ts'
import type { KnownEngine } from '../engine/known-engine.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import type { Sandboxes } from '../sandboxes.ts'
import { Amendments, type DnsSettings } from './amendments.ts'
import { startChecks } from './checks.ts'
import { Closures } from './closures.ts'
import { DockerDirectory } from './directory.ts'
import { Examiner } from './examine.ts'
import { Identifier } from './identify.ts'
import { Inspections } from './inspections.ts'
import { Inventory } from './inventory.ts'
import { PendingEndpoints } from './pending.ts'
import { ContainerRecords } from './records.ts'
import type { SandboxLinks } from './sandbox-links.ts'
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
  readonly sandboxes: Sandboxes
  readonly sandboxLinks: SandboxLinks
  /** Returns Docker's DNS settings, which depend on these parts. */
  readonly dns: () => DnsSettings
}

/** The started parts. */
export interface Containers {
  readonly records: ContainerRecords
  readonly inspections: Inspections
  readonly directory: DockerDirectory
  readonly identifier: Identifier
  readonly examiner: Examiner
  readonly closures: Closures
  readonly selector: Selector
  readonly amendments: Amendments
  /** Lets the services of a project, or one of them, run without the lists that they had. Returns their names. */
  release(project: string, service: string | undefined): Promise<readonly string[]>
  /** Returns the networks on which the container of an endpoint is open on purpose. */
  unfilteredOf(endpoint: string): Promise<readonly string[]>
  /** Returns the notes of `midonet status`. */
  readonly notes: () => readonly string[]
}

/** Starts the parts and their loops. */
export function startContainers(scope: Scope, dependencies: ContainersDependencies): Containers {
  const { state, docker, engine, stateDir, dockerSocket, root, sandboxes } = dependencies
  const { store } = state
  const records = new ContainerRecords(scope, { store, stateDir })
  const inspections = new Inspections(scope, { docker, store, records })
  const directory = new DockerDirectory(scope, { docker, records, root, dockerSocket })
  const examiner = new Examiner(scope, { state, docker, records, directory })
  const identifier = new Identifier(scope, { docker, records, directory, examiner, engine })
  const shared = { store, docker, records, inspections, examiner }
  new Inventory(scope, { docker, records, directory, examiner })
  const pending = new PendingEndpoints(scope, { ...shared, state, identifier })
  const links = dependencies.sandboxLinks
  const closures = new Closures(scope, { ...shared, directory, sandboxes, links })
  const reconsider = () => Promise.all([pending.run(), closures.run()])
  const amendments = new Amendments({ ...shared, state, dns: dependencies.dns, reconsider })
  const checks = startChecks(scope, shared)
  const notes = () => [...checks(), ...amendments.notes()]
  const projectOfNetwork = (id: string) => examiner.projectOfNetwork(id)
  const selector = new Selector({ reader: store, names: docker.names, records, projectOfNetwork })
  const release = async (project: string, service: string | undefined) => {
    const names = examiner.services.release(project, service)
    await reconsider()
    return names
  }
  const unfilteredOf = async (endpoint: string) => {
    const record = records.ofEndpoint(endpoint)
    const examined = record && (await examiner.examine(record, true))
    return examined?.exposure.unfiltered.map(({ network }) => network) ?? []
  }
  return {
    records,
    inspections,
    directory,
    identifier,
    examiner,
    closures,
    selector,
    amendments,
    release,
    unfilteredOf,
    notes,
  }
}
