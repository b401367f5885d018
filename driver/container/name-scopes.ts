/** The upkeep of the meaning of names (topology/policy/name-scope.ts) in the endpoints of this host's containers. */
import { isDeepStrictEqual } from 'node:util'
import { mayWriteFormat } from '../../topology/host-format.ts'
import type { DockerName, Endpoint } from '../../topology/model.ts'
import { labelVipsOn } from '../../topology/named-vip.ts'
import { hasLists } from '../../topology/policy/list.ts'
import { referrers } from '../../topology/referrers.ts'
import { nameLimits } from '../../topology/schema/docker.ts'
import type { Draft, Reader, Store } from '../../topology/store/store.ts'
import { indexed } from '../../values/cache.ts'
import { renewLists } from '../model/policy/policy.ts'
import { provenServiceOf } from './record.ts'
import type { ContainerRecords } from './records.ts'

/** The number of endpoints in a transaction. Each may get new chains. */
const batchSize = 8

/** The records from which a scope is read. */
export type ScopeRecords = Pick<ContainerRecords, 'ofEndpoint' | 'isOfCompose' | 'projects'>

type NameScope = NonNullable<Endpoint['nameScope']>

const ofProject = indexed(({ project }: DockerName) => [project?.toLowerCase()])

/**
 * Brings the scope of an endpoint with lists up to date. Only with `mayBegin` does an endpoint get its first one, which
 * could otherwise end the connections that a container has opened under or beside version 0.3.0.
 */
export function putNameScope(
  draft: Draft,
  records: ScopeRecords,
  id: string,
  mayBegin: boolean,
): void {
  const endpoint = draft.get('endpoint', id)
  const next = endpoint && withNameScope(draft, records, endpoint, mayBegin)
  if (next === undefined) return
  draft.put('endpoint', next)
  renewLists(draft, [next])
}

/** Brings the scopes of a host's endpoints up to date. */
export async function writeNameScopes(
  store: Store,
  host: string,
  records: ScopeRecords,
): Promise<void> {
  const outdated = referrers(store, 'endpoint', 'host', host).filter((endpoint) =>
    withNameScope(store, records, endpoint, false),
  )
  while (outdated.length > 0) {
    const batch = outdated.splice(0, batchSize)
    await store.transact((draft) => {
      for (const { id } of batch) putNameScope(draft, records, id, false)
    })
  }
}

/** Returns undefined if nothing changes. */
function withNameScope(
  reader: Reader,
  records: ScopeRecords,
  endpoint: Endpoint,
  mayBegin: boolean,
): Endpoint | undefined {
  const before = endpoint.nameScope
  if (!hasLists(endpoint.policy)) return undefined
  if (before === undefined && !(mayBegin && mayWriteFormat(reader, endpoint.host))) return undefined
  const { nameScope, isComplete } = readScope(reader, records, endpoint)
  const isCurrent =
    isDeepStrictEqual(nameScope, before ?? {}) && (before !== undefined || isComplete)
  return isCurrent ? undefined : { ...endpoint, nameScope }
}

/** A scope only grows, so a record that is missing for a moment opens nothing. */
function readScope(reader: Reader, records: ScopeRecords, endpoint: Endpoint) {
  const { id, nameScope: before } = endpoint
  const container = records.ofEndpoint(id)
  const attachment = container?.networks.find((one) => one.endpoint === id)
  const project = container && provenServiceOf(container)?.project?.toLowerCase()
  const links = attachment?.links?.slice(0, nameLimits.links)
  const isShared = project !== undefined && reader.list('host').length > 1
  for (const { service } of isShared ? ofProject(reader.list('dockerName'), project) : [])
    records.projects.note(service)
  const known = project === undefined ? [] : records.projects.servicesOf(project)
  // A VIP of the project hides its namesakes like a service.
  const vips = labelVipsOn(reader, reader.get('network', endpoint.network)?.bridge ?? '')
    .filter((vip) => vip.project === project)
    .map(({ name }) => name)
  const services = [...new Set([...(before?.services ?? []), ...known, ...vips])].slice(
    0,
    nameLimits.services,
  )
  const nameScope: NameScope = {
    ...before,
    ...(project !== undefined && { project, services }),
    ...(links && { links }),
  }
  const isProven = container !== undefined && records.isOfCompose(container) !== undefined
  return { nameScope, isComplete: isProven && attachment?.options !== undefined }
}
