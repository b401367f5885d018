/**
 * Networks with inter-container communication disabled (`enable_icc=false`). An outbound chain on the bridge
 * allows only traffic to and from the gateway:
 *
 *   container ──▶ gateway ──▶ container     except traffic between two containers of the network
 */

import { isolationChain } from '../../../topology/icc.ts'
import type { Condition, Network, Rule } from '../../../topology/model.ts'
import { referrers } from '../../../topology/referrers.ts'
import { releaseChains } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { isIsolated } from '../options/docker-option.ts'
import { etherTypes, type Line, numbered, ofDiscovery } from '../policy/security-group.ts'

/** Creates or deletes a bridge's isolation chain to match the options of its networks. @throws DriverError */
export function syncIsolation(draft: Draft, bridge: string): void {
  const id = isolationChain(bridge)
  const device = draft.get('bridge', bridge)
  const networks = referrers(draft, 'network', 'bridge', bridge)
  const isWanted = networks.some(isIsolated)
  if (!isWanted && draft.get('chain', id) === undefined) return
  for (const rule of referrers(draft, 'rule', 'chain', id))
    if (rule.chain === id) draft.delete('rule', rule.id)
  const { outboundChain, ...rest } = device ?? {}
  if (device !== undefined && isWanted) {
    checkIsolation(networks, outboundChain === undefined || outboundChain === id)
    draft.put('chain', { id })
    for (const rule of rulesOf(draft, id, networks)) draft.put('rule', rule)
    draft.put('bridge', { ...device, outboundChain: id })
  } else {
    if (device !== undefined && outboundChain === id)
      draft.put('bridge', { ...rest, id: bridge, adminUp: device.adminUp })
    releaseChains(draft, [id])
  }
}

/**
 * Checks that the bridge can be isolated. Its single chain applies to all networks. @throws DriverError
 * `CONFLICT`
 */
function checkIsolation(networks: readonly Network[], isFree: boolean): void {
  const open = networks.find((network) => !isIsolated(network))
  const reason = isFree
    ? open &&
      `network ${open.id} on the same bridge does not set it; use the same value for both networks`
    : 'the bridge already has an outbound chain; isolate the containers in that chain'
  if (reason === undefined) return
  throw new DriverError('CONFLICT', `midonet: cannot apply enable_icc=false: ${reason}`)
}

function rulesOf(reader: Reader, chain: string, networks: readonly Network[]): readonly Rule[] {
  const gateways = new Set(networks.flatMap(({ routerPort }) => routerPort ?? []))
  const ports = [...gateways].flatMap((id) => reader.get('port', id)?.peer ?? [])
  const subnets = networks.flatMap((network) => [...network.subnets, ...network.subnets6])
  const bySubnet = new Map(subnets.map((subnet) => [subnet.subnet, subnet]))
  return numbered(chain, [
    [{ ethType: { is: etherTypes.arp } }, { kind: 'accept' }],
    [ofDiscovery, { kind: 'accept' }],
    ...(ports.length === 0 ? [] : gatewayRules(ports, [...bySubnet.values()])),
    [undefined, { kind: 'drop' }],
  ])
}

/** Accepts traffic to and from the gateway, except traffic that the gateway routes back into its source subnet. */
function gatewayRules(is: string[], subnets: Network['subnets']): readonly Line[] {
  const inPorts = { is }
  const lines = subnets.flatMap(({ subnet, gateway }): Line[] => {
    const own = gateway?.replace(/\/.*/, subnet.includes(':') ? '/128' : '/32')
    return [
      ...(own === undefined ? [] : [line({ inPorts, src: { is: own } }, 'accept')]),
      line({ inPorts, src: { is: subnet } }, 'drop'),
    ]
  })
  return [line({ outPorts: { is } }, 'accept'), ...lines, line({ inPorts }, 'accept')]
}

function line(condition: Condition, kind: 'accept' | 'drop'): Line {
  return [condition, { kind }]
}
