/** The settings of running containers that never reach the driver, and that are therefore reported. */

import pMap from 'p-map'
import { describeOldCompose } from '../../problems/container.ts'
import type { Problem } from '../../problems/index.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import type { Examiner } from './examine.ts'
import type { Inspections } from './inspections.ts'
import {
  type Container,
  hasComposeAliases,
  isOfOldCompose,
  labelsOf,
  passingCompose,
} from './record.ts'
import type { ContainerRecords } from './records.ts'
import { isEmpty, lostOptions } from './remembered.ts'

/** The dependencies of the checks. */
export interface ChecksDependencies {
  readonly store: Reader
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly inspections: Inspections
  readonly examiner: Pick<Examiner, 'examine'>
}

/** A running container. */
interface Running {
  readonly record: Container
  readonly endpoints: DockerContainer['endpoints']
}

/** Starts the checks. The result returns the notes of `midonet status`, which are not problems. */
export function startChecks(
  scope: Scope,
  dependencies: ChecksDependencies,
): () => readonly string[] {
  const { store, docker, records, inspections, examiner } = dependencies
  const findings = scope.findings()
  const listRunning = () =>
    (docker.containers ?? []).flatMap(({ id, endpoints }): Running | [] => {
      const record = records.get(id)
      return record === undefined ? [] : { record, endpoints }
    })
  const loop = scope.loop({
    name: 'container-checks',
    firstMs: idle,
    triggers: [onEvent(docker.updates, (update) => update !== 'networks')],
    async pass() {
      await inspections.update(docker.containers ?? [])
      const outside = listRunning().filter((running) => hasUnreadLabels(dependencies, running))
      const examined = await pMap(outside, ({ record }) => examiner.examine(record), {
        concurrency: 8,
      })
      // The interfaces of the others are closed, or open on purpose.
      const unrestricted = examined.filter(
        ({ exposure }) => exposure.restricted.length === 0 || exposure.interfaces.length === 0,
      )
      const running = listRunning()
      findings.set([
        ...unrestricted.map(({ container }) => findUnreadLabel(records, container)),
        ...running.flatMap((container) => findLostAliases(dependencies, container)),
      ])
    },
  })
  scope.onCheck(() => loop.run())
  return () => describeOldProjects(store, listRunning())
}

/** A container without any network has nothing to filter, and is usually being reconnected. */
function hasUnreadLabels({ store, docker }: ChecksDependencies, running: Running): boolean {
  const { record, endpoints } = running
  if (isEmpty(labelsOf(record))) return false
  if (endpoints.length === 0) return record.config?.sharesNamespace === true
  return !endpoints.some(
    ({ network }) => store.get('network', network) ?? docker.isOwnNetwork(network),
  )
}

function findUnreadLabel(records: ContainerRecords, record: Container): Problem | undefined {
  const { id, name: container, config } = record
  const key = Object.keys(labelsOf(record)).find((label) => records.originOf(id, label) !== 'image')
  if (key === undefined) return undefined
  const sharesNamespace = config?.sharesNamespace === true
  return { code: 'label-without-network', container, label: key.slice(0, 80), sharesNamespace }
}

/**
 * Compose usually gives a container its service as an alias. Without lost options, only the project's own networks
 * count, because the user may have connected others.
 */
function findLostAliases({ store, records }: ChecksDependencies, running: Running): Problem[] {
  const { record, endpoints } = running
  const { name: container, service, compose } = record
  if (service === undefined || compose?.isOneOff !== false) return []
  return record.networks.flatMap((attachment): Problem[] => {
    const { name: network, endpoint, options } = attachment
    const isAttached =
      endpoints.some(({ id }) => id === endpoint) && store.get('endpoint', endpoint)
    if (!isAttached || options === undefined || hasComposeAliases(record, attachment)) return []
    const hasLostOptions = !isEmpty(lostOptions(records.rememberedOf(record, network), options))
    return hasLostOptions || network.startsWith(`${service.project}_`)
      ? [{ code: 'service-name-lost', container, network, service: service.name }]
      : []
  })
}

/** Returns undefined if the container is not on a MidoNet network. */
function isFiltered(store: Reader, { record, endpoints }: Running): boolean | undefined {
  const own = endpoints.flatMap(({ id }) => store.get('endpoint', id) ?? [])
  if (own.length === 0) return undefined
  return !isEmpty(labelsOf(record)) || own.some(({ policy }) => policy !== undefined)
}

/** A list without a `dns` line leaves no sign, so each project of an old Compose without any policy gets a note. */
function describeOldProjects(store: Reader, running: readonly Running[]): readonly string[] {
  const old = running.filter(({ record }) => isOfOldCompose(record))
  const projectsOf = (isMeant: (container: Running) => boolean) =>
    new Set(old.filter(isMeant).flatMap(({ record }) => record.service?.project ?? []))
  const explained = projectsOf((container) => isFiltered(store, container) === true)
  const open = [...projectsOf((container) => isFiltered(store, container) === false)]
  const projects = open.filter((project) => !explained.has(project)).sort()
  return projects.length === 0 ? [] : [describeOldCompose(projects, passingCompose)]
}
