/** Detection of options and entries without effect. These functions are pure. */
import type { Problem } from '../../problems/index.ts'
import { oldestPeer, outdatedHosts } from '../../topology/host-format.ts'
import type { Endpoint } from '../../topology/model.ts'
import { formatEntry } from '../../topology/policy/entry.ts'
import { findBypassed } from '../../topology/policy/in-force.ts'
import { entriesOf, isEnforced } from '../../topology/policy/list.ts'
import { checkedPortsOf, currentMeaning } from '../../topology/policy/name-check.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { Selector } from '../container/select.ts'
import { isDriver } from '../engine/docker.ts'
import { storedNames } from '../engine/names.ts'
import { findAmbiguousEntries } from '../model/policy/ambiguous.ts'
import { type ContainerFacts, findUnusedEntries } from '../model/policy/unused.ts'
import type { Snapshot, Symptom } from './finding.ts'
import type { RunningContainer } from './inventory.ts'

/** Returns the problems of the policies on this host. */
export function findPolicyProblems(snapshot: Snapshot): readonly Symptom[] {
  const { store, driver, docker = [], containers = [], selector } = snapshot
  const serviceOf = (endpoint: Endpoint) => selector?.serviceOf(endpoint)
  const listed = new Map(docker.map((network) => [network.id, network]))
  const stored = storedNames(store)
  const networkName = (id: string) => listed.get(id)?.name ?? stored.get(id)
  const isForeign = (id: string) =>
    store.get('network', id) === undefined && !isDriver(listed.get(id)?.driver ?? '', driver)
  const ofNetworks = docker.flatMap(({ id, name: network, options = [] }): Symptom[] =>
    options.length > 0 && isForeign(id)
      ? [{ id, problem: { code: 'network-options-ignored', network, options } }]
      : [],
  )
  const ofContainers = containers.flatMap((container) => {
    const { extraHosts, exposed } = container.config ?? {}
    const facts = { networkName, serviceOf, extraHosts, exposed }
    const problems = container.endpoints.flatMap((attachment) => {
      const endpoint = store.get('endpoint', attachment.id)
      if (endpoint !== undefined) return findListProblems(store, endpoint, container.name, facts)
      return isForeign(attachment.network) ? findForeignProblems(container, attachment) : []
    })
    return problems.map((problem) => {
      const entry =
        'direction' in problem && 'entry' in problem ? `${problem.direction} ${problem.entry}` : ''
      return { id: `policy of ${container.id} ${entry}`, problem }
    })
  })
  return [...ofNetworks, ...ofContainers]
}

/** Returns the problems of a container on a MidoNet network. */
export function findListProblems(
  reader: Reader,
  endpoint: Endpoint,
  container: string,
  facts: ContainerFacts & Pick<Selector, 'serviceOf'>,
): readonly Problem[] {
  const nameOf = ({ network }: Endpoint) => facts.networkName(network) ?? network.slice(0, 12)
  const attachment = { container, network: nameOf(endpoint) }
  const bypassed = findBypassed(reader, endpoint)
  const projectOf = (member: Endpoint) => facts.serviceOf(member)?.project
  const problems = [
    ...findUnusedEntries(reader, endpoint, facts).map(
      (unused): Problem => ({ code: 'policy-entry-unused', ...attachment, ...unused }),
    ),
    ...findAmbiguousEntries(reader, endpoint, projectOf).map(
      (ambiguous): Problem => ({ code: 'policy-entry-ambiguous', ...attachment, ...ambiguous }),
    ),
    ...findEarlierMeaning(reader, endpoint, container),
  ]
  if (bypassed === undefined) return problems
  return [{ code: 'policy-bypassed', ...attachment, listNetwork: nameOf(bypassed) }, ...problems]
}

/** Returns the problem of a container that has started under or beside version 0.3.0 (model/policy/meaning.ts). */
function findEarlierMeaning(reader: Reader, endpoint: Endpoint, container: string): Problem[] {
  if (endpoint.checksNames || !isEnforced(endpoint.policy)) return []
  const plain = entriesOf(endpoint.policy, 'egress').find(
    (entry) => checkedPortsOf(entry, currentMeaning) && !checkedPortsOf(entry, endpoint),
  )
  if (plain === undefined) return []
  const example = formatEntry(plain)
  const hosts = outdatedHosts(reader).map(({ name }) => name)
  if (hosts.length > 0)
    return [
      { code: 'server-name-unchecked', container, example, hosts, version: oldestPeer.version },
    ]
  const reason = `egress entries such as ${example} then check the TLS server name, unless they are written with /tcp`
  return [{ code: 'policy-after-upgrade', container, reason }]
}

/** Returns the options of a container on a network of another driver. With a list, its interface is closed. */
export function findForeignProblems(
  { name: container, networks }: RunningContainer,
  { id, networkName: network }: RunningContainer['endpoints'][number],
): readonly Problem[] {
  const given = networks?.find(({ endpoint }) => endpoint === id)?.options ?? {}
  const options = Object.keys(given).filter((key) => key.startsWith('org.midonet.'))
  return options.length === 0 ? [] : [{ code: 'options-ignored', container, network, options }]
}
