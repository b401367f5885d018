/**
 * Network policies of CNI attachments. A runtime takes a container's DNS servers from the result of ADD, so the
 * attachment is given the DNS proxy without a setting of the user's.
 */

import { groupsWithPolicy } from '../../problems/docker.ts'
import type { Endpoint } from '../../topology/model.ts'
import { directions } from '../../topology/policy/entry.ts'
import {
  dnsProxyAddress,
  dnsProxyAddress6,
  entriesOf,
  formatList,
  hasLists,
  isReference,
  type Policy,
  withoutReferences,
} from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import { fieldsOf } from '../../values/fields.ts'
import { needsDnsProxy } from '../model/policy/dns.ts'
import { checkPolicy, type PolicySources, resolvePolicy } from '../model/policy/effective.ts'
import { spelled } from '../model/policy/meaning.ts'
import { CniError } from './error.ts'
import { type CniConfig, policyOf } from './request.ts'

/** Returns whether an attachment gets the DNS proxy. @throws CniError code `invalidConfig` if it cannot use it */
export function usesDnsProxy(config: CniConfig, sources: PolicySources, hasIpv4: boolean): boolean {
  const { securityGroups, defaultEgress } = sources
  const hasDefault = !config.internal && securityGroups.length === 0
  const egress = sources.policy?.egress ?? (hasDefault ? defaultEgress : undefined)
  const policy = withoutReferences({ ...sources.policy, egress })
  const name = entriesOf(policy, 'egress').find(({ peer }) => peer.kind === 'dns')?.peer
  if (name?.kind === 'dns' && config.internal)
    throw new CniError(
      'invalidConfig',
      `egress: an internal network cannot reach "${name.name}"; remove the entry, or internal`,
    )
  if (config.internal || !needsDnsProxy(policy)) return false
  const proxy = hasIpv4 ? dnsProxyAddress : dnsProxyAddress6
  const { nameservers } = fieldsOf(config.dns)
  const servers = [nameservers ?? []].flat()
  const isOnlyProxy = servers.every((server) => server === proxy)
  // A stored list can get a name at any time.
  const hasNames = name !== undefined || egress?.some(isReference) === true
  // An attachment without IPv4 keeps the DNS servers that its list allows by address.
  if (!hasIpv4 && !hasNames) return isOnlyProxy && (servers.length > 0 || policy.observes === true)
  if (isOnlyProxy) return true
  const subject =
    egress === sources.policy?.egress
      ? 'egress and observe require'
      : "the host's default egress list requires"
  const what = `dns.nameservers: ${subject} the DNS proxy at ${proxy}`
  throw new CniError('invalidConfig', `${what}; remove the other servers`)
}

/** Rejects a new network if no container could start with its default policy. @throws CniError, DriverError */
export function checkDefaultPolicy(reader: Reader, config: CniConfig): void {
  const policy = policyOf(config)
  if (policy.observes !== true && !hasLists(policy)) return
  if (hasLists(policy) && config.securityGroups.length > 0)
    throw new CniError('invalidConfig', groupsWithPolicy)
  const network = { gatewayMode: 'virtual', internal: config.internal, options: {} } as const
  const sources = { policy, securityGroups: config.securityGroups }
  checkPolicy(resolvePolicy(reader, sources, network).policy ?? {}, network)
  usesDnsProxy(config, sources, config.subnet !== undefined)
}

/** Describes the first key in which an endpoint's policy differs from the requested one, if any. */
export function findPolicyDifference(endpoint: Endpoint, requested: Policy): string | undefined {
  const { policy, writtenPolicy } = endpoint
  const wanted = spelled(requested, endpoint)
  const written = writtenPolicy?.isHostDefault
    ? { ingress: writtenPolicy.ingress, egress: undefined }
    : (writtenPolicy ?? policy)
  const show = (list: Policy['ingress']) => (list ? `"${formatList(list.toSorted())}"` : 'not set')
  for (const direction of directions) {
    const applied = show(written?.[direction])
    const configured = show(wanted[direction])
    if (applied !== configured)
      return `${direction} is ${applied} on the attachment, but ${configured} in the configuration`
  }
  const applied = policy?.observes === true
  const configured = wanted.observes === true
  if (applied === configured) return undefined
  return `observe is ${applied} on the attachment, but ${configured} in the configuration`
}
