/**
 * The former names of running containers. A deployment renames a container, and lets it finish its requests. Rules also
 * apply to established connections, so the container moves to a second group of the name, whose rules (policy.ts)
 * accept every TCP segment except the one that opens a connection. It leaves that group with its network.
 */
import { updateMembers } from '../../../topology/address-group.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import type { DockerName, Endpoint } from '../../../topology/model.ts'
import { renamedGroupId } from '../../../topology/policy/ids.ts'
import { referenceMark } from '../../../topology/references.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { groupsOf, putNames } from './peers.ts'
import { releaseGroup, renewLists } from './policy.ts'

/** Stores the names of an endpoint whose container has been renamed. */
export function putRenamed(draft: Draft, endpoint: Endpoint, value: DockerName): void {
  const before = groupsOf(draft, endpoint)
  putNames(draft, { ...value, isRenamed: true })
  const now = groupsOf(draft, endpoint)
  const left = before.filter((id) => !now.includes(id) && draft.get('addressGroup', id))
  const come = addressesOfEndpoint(endpoint)
  for (const id of left.map(renamedGroupId)) {
    const group = draft.get('addressGroup', id)
    if (group === undefined) draft.put('addressGroup', { id, addresses: [...come] })
    else updateMembers(draft, group, { come, gone: [] })
  }
  renewLists(draft, usersOf(draft, left))
  // A name that has only UDP entries gets no such rule.
  for (const id of left) releaseGroup(draft, renamedGroupId(id))
}

/** Returns the endpoints whose lists have a rule for one of some groups. */
function usersOf(reader: Reader, groups: readonly string[]): readonly Endpoint[] {
  const chains = groups
    .flatMap((id) => [...reader.holders(referenceMark('addressGroup', id))])
    .flatMap((holder) => (holder.kind === 'rule' ? holder.value.chain : []))
  const ports = [...new Set(chains)]
    .flatMap((id) => [...reader.holders(referenceMark('chain', id))])
    .flatMap(({ kind, id }) => (kind === 'port' ? id : []))
  return [...new Set(ports)].flatMap((id) => reader.get('endpoint', id) ?? [])
}
