/**
 * Network policies of CNI attachments. A runtime takes a container's DNS servers from the result of ADD, so the
 * attachment is given the DNS proxy without a setting of the user's.
 */
import { groupsWithPolicy } from '../../text/problem/docker.ts'
import type { Endpoint } from '../../topology/model.ts'
import { directions } from '../../topology/policy/entry.ts'
import {
  dnsProxyAddress,
  dnsProxyAddress6,
  entriesOf,
  formatList,
  hasLists,
  type Policy,
} from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import { needsDnsProxy } from '../model/policy/dns.ts'
import { checkPolicy } from '../model/policy/effective.ts'
import { CniError } from './error.ts'
import { type CniConfig, policyOf } from './request.ts'

/** Returns whether an attachment gets the DNS proxy. @throws CniError code `invalidConfig` if it cannot use it */
export function usesDnsProxy(config: CniConfig, policy: Policy, hasIpv4: boolean): boolean {
  const name = entriesOf(policy, 'egress').find(({ peer }) => peer.kind === 'dns')?.peer
  if (name?.kind === 'dns' && config.internal)
    throw new CniError(
      'invalidConfig',
      `egress: an internal network cannot reach "${name.name}"; remove the entry, or internal`,
    )
  if (config.internal || !needsDnsProxy(policy)) return false
  const proxy = hasIpv4 ? dnsProxyAddress : dnsProxyAddress6
  const { nameservers }: { nameservers?: unknown } = Object(config.dns)
  const servers = [nameservers ?? []].flat()
  const isOnlyProxy = servers.every((one) => one === proxy)
  const hasNames = entriesOf(policy, 'egress').some(({ peer }) => peer.kind === 'dns')
  // An attachment without IPv4 keeps the DNS servers that its list allows by address.
  if (!hasIpv4 && !hasNames) return isOnlyProxy && (servers.length > 0 || policy.observes === true)
  if (isOnlyProxy) return true
  const what = `dns.nameservers: egress and observe require the DNS proxy at ${proxy}`
  throw new CniError('invalidConfig', `${what}; remove the other servers`)
}

/** Rejects a new network if no container could start with its default policy. @throws CniError, DriverError */
export function checkDefaultPolicy(reader: Reader, config: CniConfig): void {
  const policy = policyOf(config)
  if (policy.observes !== true && !hasLists(policy)) return
  if (hasLists(policy) && config.securityGroups.length > 0)
    throw new CniError('invalidConfig', groupsWithPolicy)
  checkPolicy(reader, policy, { gatewayMode: 'virtual', internal: config.internal })
  usesDnsProxy(config, policy, config.subnet !== undefined)
}

/** Describes the first key in which an endpoint's policy differs from the requested one, if any. */
export function findPolicyDifference({ policy }: Endpoint, wanted: Policy): string | undefined {
  const show = (list: Policy['ingress']) => (list ? `"${formatList(list.toSorted())}"` : 'not set')
  for (const direction of directions) {
    const applied = show(policy?.[direction])
    const configured = show(wanted[direction])
    if (applied !== configured)
      return `${direction} is ${applied} on the attachment, but ${configured} in the configuration`
  }
  const applied = policy?.observes === true
  const configured = wanted.observes === true
  if (applied === configured) return undefined
  return `observe is ${applied} on the attachment, but ${configured} in the configuration`
}
