/**
 * The source NAT of the connections to a published port whose server has an ingress list. Only the host itself may
 * arrive with one of the host's addresses, so these rules precede all other hairpin NAT and masquerading:
 *
 *   a container ─▶ the address of `local-containers`      the host ─▶ the later rules
 *   any other client ─▶ its own address, or that of `local-containers` if its replies would bypass the host
 */
import { uplinkWildcards } from '../../names/interface-name.ts'
import { hostCidr, isIpv6 } from '../../topology/cidr.ts'
import { localContainerAddresses } from '../../topology/policy/local-containers.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { addChain, addTree, type Chains, type TreeEntry } from './chain-tree.ts'
import type { DesiredPortMapping, DesiredState, DesiredUplink } from './desired.ts'
import {
  anyOf,
  byFamily,
  comment,
  newBridges,
  portKey,
  portMatch,
  setOf,
  sourceKey,
  sourceMatch,
} from './nft-match.ts'

const families = ['ip', 'ip6'] as const

/** Adds the chains, if a port mapping needs them. */
export function addClientChains(
  chains: Chains,
  { uplinks, portMappings }: DesiredState,
  closed: readonly string[],
  lookalikes: readonly string[],
): void {
  const judged = portMappings.filter(({ judgesClients }) => judgesClients)
  if (judged.length === 0) return
  addChain(chains, 'clients', 'type nat hook postrouting priority srcnat - 10', [
    `oifname ${uplinkWildcards.nft} ct status dnat jump server`,
  ])
  addTree(chains, 'server', judged.flatMap(serverEntries), targetMatch)
  const containers = [
    `iifname ${uplinkWildcards.nft}`,
    ...(closed.length === 0 ? [] : [`iifname ${setOf(closed)}`]),
    newBridges('iifname', lookalikes),
  ]
  const interfaces = new Set(judged.map((mapping) => mapping.interface))
  for (const uplink of uplinks.filter((uplink) => interfaces.has(uplink.interface)))
    addChain(chains, `clients_${uplink.interface}`, undefined, [
      ...containers.map((match) => `${match} goto as_container`),
      'fib saddr type local accept',
      ...hairpinRules(uplink),
      'goto as_itself',
    ])
  addChain(
    chains,
    'as_container',
    undefined,
    families.map((ip) => `counter snat ${ip} to ${localContainerAddresses[ip]}`),
  )
  const forged = `counter drop ${comment('not a local container')}`
  addChain(chains, 'as_itself', undefined, [
    ...families.map((ip) => `${ip} saddr ${localContainerAddresses[ip]} ${forged}`),
    // The first NAT rule wins, so this keeps other software from masquerading the client.
    ...families.map((ip) => `snat ${ip} to ${ip} saddr`),
  ])
}

/** Returns the subnets whose clients a server behind an uplink would answer directly. */
export function hairpinSubnets({ hairpin, directClients = [] }: DesiredUplink): readonly string[] {
  return [...hairpin, ...directClients.map(({ subnet }) => subnet)]
}

function hairpinRules(uplink: DesiredUplink): readonly string[] {
  return byFamily(hairpinSubnets(uplink)).flatMap((subnets, at) =>
    subnets.length === 0 ? [] : `${families[at]} saddr ${anyOf(subnets)} goto as_container`,
  )
}

/** The key of a target is that of its address, and then that of its port. In NAT mode, many share an address. */
const serverEntries = cachedByIdentity((mapping: DesiredPortMapping): TreeEntry[] => {
  const { interface: name, protocol, port } = mapping
  return [mapping.address ?? [], mapping.address6 ?? []].flat().map((address) => {
    const target = `${isIpv6(address) ? 'ip6' : 'ip'} daddr ${address} ${protocol} dport ${port}`
    return {
      key: `${sourceKey(hostCidr(address))}${portKey({ protocol, hostPort: port })}`,
      rules: `oifname "${name}" ${target} goto clients_${name}\n`,
    }
  })
})

function targetMatch(prefix: string): string {
  const [address = '', port] = prefix.split(/(?=[tus])/)
  const match = sourceMatch(address).replace('saddr', 'daddr')
  return port === undefined ? match : `${match} ${portMatch(port)}`
}
