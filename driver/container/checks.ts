/** The settings of running containers that never reach the driver, and that are therefore reported. */

import pMap from 'p-map'
import { describeOldCompose } from '../../problems/container.ts'
import type { Problem } from '../../problems/index.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import type { Identifier } from './identify.ts'
import type { Inspections } from './inspections.ts'
import { type Container, labelsOf } from './record.ts'
import type { ContainerRecords } from './records.ts'
import { isEmpty, lostOptions } from './remembered.ts'

/** The first version of Compose that passes the `driver_opts` of a service. Compose 1 rejects the key. */
const passingCompose = '2.27.1'

/** The dependencies of the checks. */
export interface ChecksDependencies {
  readonly store: Reader
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly inspections: Inspections
  readonly identifier: Pick<Identifier, 'compare'>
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
  const { store, docker, records, inspections, identifier } = dependencies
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
      await pMap(outside, ({ record }) => identifier.compare(record), { concurrency: 8 })
      const running = listRunning()
      findings.set([
        ...outside.map(({ record }) => findUnreadLabel(records, record)),
        ...running.flatMap((container) => findLostAliases(dependencies, container)),
        ...running.map((container) => findDroppedLists(store, container)),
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
 * Compose gives a container its service as an alias. Without lost options, only the project's own networks count,
 * because the user may have connected others.
 */
function findLostAliases({ store, records }: ChecksDependencies, running: Running): Problem[] {
  const { record, endpoints } = running
  const { name: container, service, compose } = record
  if (service === undefined || compose?.isOneOff !== false) return []
  return record.networks.flatMap(({ name: network, endpoint, names, options }): Problem[] => {
    const isAttached =
      endpoints.some(({ id }) => id === endpoint) && store.get('endpoint', endpoint)
    if (!isAttached || options === undefined || names.includes(service.name)) return []
    const hasLostOptions = !isEmpty(lostOptions(records.rememberedOf(record, network), options))
    return hasLostOptions || network.startsWith(`${service.project}_`)
      ? [{ code: 'service-name-lost', container, network, service: service.name }]
      : []
  })
}

function isOfOldCompose({ compose }: Container): boolean {
  const version = compose?.version ?? ''
  return (
    version.startsWith('2.') && version.localeCompare(passingCompose, 'en', { numeric: true }) < 0
  )
}

/** Returns undefined if the container is not on a MidoNet network. */
function isFiltered(store: Reader, { record, endpoints }: Running): boolean | undefined {
  const own = endpoints.flatMap(({ id }) => store.get('endpoint', id) ?? [])
  if (own.length === 0) return undefined
  return !isEmpty(labelsOf(record)) || own.some(({ policy }) => policy !== undefined)
}

/** The only remaining sign of an egress list that an old Compose has dropped is its `dns` line. */
function findDroppedLists(store: Reader, running: Running): Problem | undefined {
  const { record } = running
  const namesProxy = record.config?.dnsServers[0] === dnsProxyAddress
  if (!namesProxy || !isOfOldCompose(record) || isFiltered(store, running) !== false)
    return undefined
  return { code: 'compose-too-old', container: record.name, required: passingCompose }
}

/** Other lists leave no sign, so each project of an old Compose that has no policy at all gets a note. */
function describeOldProjects(store: Reader, running: readonly Running[]): readonly string[] {
  const old = running.filter(({ record }) => isOfOldCompose(record))
  const projectsOf = (isMeant: (container: Running) => boolean) =>
    new Set(old.filter(isMeant).flatMap(({ record }) => record.service?.project ?? []))
  const explained = projectsOf(
    (container) =>
      isFiltered(store, container) === true || findDroppedLists(store, container) !== undefined,
  )
  const open = [...projectsOf((container) => isFiltered(store, container) === false)]
  const projects = open.filter((project) => !explained.has(project)).sort()
  return projects.length === 0 ? [] : [describeOldCompose(projects, passingCompose)]
}
