/**
 * Random egress configurations, as the gateway creates them: the chains of an uplink port or of a tenant's
 * link to its provider, with port mappings and routed subnets.
 */

import type { LinkPortMapping } from '../../../gateway/uplink/port-mapping.ts'
import { routedRules, uplinkRules } from '../../../gateway/uplink/uplink-rule.ts'
import { uplinkRules6 } from '../../../gateway/uplink/uplink6.ts'
import { formatIp, parseCidr } from '../../../packet/address.ts'
import type { Rule } from '../../../topology/model.ts'
import { uplinkChains } from '../../../topology/uplink.ts'
import fc from '../../fast-check.ts'
import { put, type World } from '../../forwarder/world.ts'
import { address, address6, subnet } from '../arbitrary.ts'
import { type WorldEvent, worldEvent } from './event.ts'

interface RandomMapping {
  readonly protocol: 'tcp' | 'udp'
  readonly linkPort: number
  readonly subnet: number
  readonly host: number
  readonly port: number
}

const publishing: fc.Arbitrary<RandomMapping> = fc.record({
  protocol: fc.constantFrom('tcp', 'udp'),
  linkPort: fc.constantFrom(0x50, 0x1000),
  subnet,
  host: fc.constantFrom(2, 3, 4),
  port: fc.constantFrom(0x50, 0x1000),
})

const egressChange = worldEvent(
  'egress',
  fc.record({
    // An uplink port, or the tenant's end of the link between the routers.
    on: fc.constantFrom('q0', 'q1', 'l2a', 'l2b'),
    portMappings: fc.uniqueArray(publishing, {
      maxLength: 2,
      selector: ({ protocol, linkPort }) => `${protocol} ${linkPort}`,
    }),
    reached: fc.subarray(['10.1.0.0/24', '10.2.0.0/24']),
    hasSix: fc.boolean(),
    isThere: fc.constantFrom(true, true, true, false),
  }),
  (world, { on, isThere, ...wanted }) => {
    if (isThere) open(world, on, wanted)
    else close(world, on)
  },
)

interface EgressConfig {
  readonly portMappings: readonly RandomMapping[]
  readonly reached: readonly string[]
  readonly hasSix: boolean
}

/** Adds egress chains to a router port. Host 2 of its network is the other end of the link. */
function open(world: World, id: string, { portMappings, reached, hasSix }: EgressConfig): void {
  const port = world.topology.get('port', id)
  const own = port?.kind === 'router' ? parseCidr(port.addresses[0] ?? '') : undefined
  if (port === undefined || own === undefined) return
  const s = ((own.address >>> 16) & 0xff) - 1
  const other = (own.address & 0xff) === 1 ? 2 : 1
  const ends = { id, inside: formatIp(own.address), outside: formatIp(address(s, other)) }
  const ipv6 = { inside: address6(s, own.address & 0xff), outside: address6(s, other) }
  const published = portMappings.map(toPortMapping)
  const rules = [
    ...uplinkRules(ends, published),
    ...routedRules(ends, { subnets: reached, overrides: [] }, [], published),
    ...uplinkRules6(id, hasSix ? ipv6 : undefined, published),
  ]
  const chains = uplinkChains(id)
  drop(world, id, rules)
  world.put(
    ...Object.values(chains).map((chain) => put('chain', { id: chain })),
    ...rules.map((rule) => put('rule', rule)),
    put('port', { ...port, inboundChain: chains.inbound, outboundChain: chains.outbound }),
  )
}

function close(world: World, id: string): void {
  const port = world.topology.get('port', id)
  if (port === undefined) return
  const { inboundChain: _, outboundChain: __, ...rest } = port
  world.put(put('port', rest))
  drop(world, id, [])
}

/** Removes the egress rules that are no longer wanted. */
function drop(world: World, id: string, wanted: readonly Rule[]): void {
  const chains: readonly string[] = Object.values(uplinkChains(id))
  for (const rule of world.topology.list('rule'))
    if (chains.includes(rule.chain) && !wanted.some((kept) => kept.id === rule.id))
      world.remove('rule', rule.id)
}

function toPortMapping({
  protocol,
  linkPort,
  subnet: s,
  host,
  port,
}: RandomMapping): LinkPortMapping {
  const place = { address: formatIp(address(s, host)), address6: address6(s, host), port }
  const own = { endpoint: 'e', hostAddress: undefined, hostPort: linkPort }
  return { ...own, protocol, linkPort, ...place }
}

/** A random change to an egress configuration. */
export const gatewayChange: fc.Arbitrary<WorldEvent> = egressChange

/** Adds the provider's uplink and a tenant's link to the provider. The routers' networks are behind both. */
export function populateGateway(world: World): void {
  const web = { protocol: 'tcp', linkPort: 0x50, subnet: 0, host: 2, port: 0x50 } as const
  open(world, 'q1', { portMappings: [web], reached: ['10.1.0.0/24'], hasSix: true })
  open(world, 'l2a', { portMappings: [web], reached: [], hasSix: true })
}
