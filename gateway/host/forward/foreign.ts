/**
 * Detection of other firewalls that drop the traffic of uplinks. A packet must pass every chain on the forward
 * hook, so the accept rules of MidoNet's table cannot override them.
 */

import { isVethName, uplinkWildcards } from '../../../names/interface-name.ts'
import type { Problem } from '../../../problems/index.ts'
import { hostCidr, isIpv6, subnetOf } from '../../../topology/cidr.ts'
import { dnsPort } from '../../../topology/policy/dns-proxy.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import type { DesiredState } from '../desired.ts'
import type { KernelSettings, Run } from '../exec.ts'
import { type Family, listFilters } from '../iptables.ts'
import type { HostNetwork } from '../network.ts'
import { dnsForwarderLink } from '../nftables.ts'
import { decide, type ForwardChain, type Forwarded } from './chain.ts'
import { parseFilterTable } from './iptables-rules.ts'
import { readNftChains } from './nft-rules.ts'

/** The most subnets, and the most published ports, whose packets are evaluated in one check. */
const samplesMax = 64

/** Returns the forward chains of other software, from nftables and from both variants of iptables. */
export async function readForwardChains(
  run: Run,
  settings: KernelSettings,
  family: Family,
): Promise<readonly ForwardChain[]> {
  const tables = await listFilters(run, settings, family)
  const isListed = tables.some(({ command }) => !command.endsWith('-legacy'))
  return [...tables.map(parseFilterTable), ...(await readNftChains(run, family, isListed))]
}

/** Names a chain for people: `chain forward of the nftables table inet filter`. */
export function describeChain({ command, table, name }: ForwardChain, chain = name): string {
  return `chain ${chain} of ${command === 'nft' ? `the nftables table ${table}` : command}`
}

/** Returns a problem for each chain that drops all egress of a subnet, or all connections to a published port. */
export function findDroppingChains(
  chains: readonly ForwardChain[],
  family: Family,
  state: DesiredState,
  network: HostNetwork,
): readonly Problem[] {
  const outside = externalInterfaces(network, family)
  if (outside.length === 0) return []
  const samples = outside.map((name) => sampleTraffic(state, family, name))
  return chains.flatMap((chain): Problem[] => {
    // A firewall may allow only one of several external interfaces.
    const drops = samples.map((traffic) => traffic.flatMap((sample) => dropOf(chain, sample) ?? []))
    const [[first] = []] = drops
    if (first === undefined || drops.some(({ length }) => length === 0)) return []
    const { traffic, by } = first
    const commands = acceptCommands(chain, by)
    return [{ code: 'firewall-drops-traffic', chain: describeChain(chain, by), traffic, commands }]
  })
}

/** Returns a problem for each chain that drops the queries from one of Docker's bridges to the DNS forwarder. */
export function findDnsDrops(
  chains: readonly ForwardChain[],
  bridges: readonly string[],
  { addresses }: HostNetwork,
): readonly Problem[] {
  const clients = addresses
    .filter((address) => bridges.includes(address.interface))
    .slice(0, samplesMax)
  return chains.flatMap((chain) =>
    clients.flatMap(({ interface: bridge, cidr }): Problem[] => {
      const traffic = `the DNS queries of the containers on ${bridge} to ${dnsProxyAddress}`
      const request: Forwarded = {
        family: 4,
        in: bridge,
        out: dnsForwarderLink,
        source: subnetOf(cidr),
        destination: hostCidr(dnsProxyAddress),
        protocol: 'udp',
        port: dnsPort,
        states: ['new'],
      }
      const { by } = dropOf(chain, { traffic, request }) ?? {}
      // An internal network resolves no external names on purpose.
      if (by === undefined || /^(DOCKER-ISOLATION|DOCKER-INTERNAL|LIBVIRT_)/.test(by)) return []
      const { command, table } = chain
      const accept = (from: string, to: string) =>
        command === 'nft'
          ? `nft 'insert rule ${table} ${by} iifname "${from}" oifname "${to}" accept'`
          : `${command} -w -I ${by} -i ${from} -o ${to} -j ACCEPT`
      const commands = `${accept(bridge, dnsForwarderLink)} && ${accept(dnsForwarderLink, bridge)}`
      return [
        { code: 'firewall-drops-traffic', chain: describeChain(chain, by), traffic, commands },
      ]
    }),
  )
}

/** Returns a problem if no external interface forwards IPv4, although forwarding is enabled for the host. */
export function findNonForwarding(
  settings: KernelSettings,
  network: HostNetwork,
): readonly Problem[] {
  const names = externalInterfaces(network, 4)
  const isOff = (name: string) => settings.read(`net/ipv4/conf/${name}/forwarding`) === '0'
  return names.every(isOff) ? names.map((name) => ({ code: 'forwarding-disabled', name })) : []
}

/** The packets of one kind of connection, in both directions. */
interface Sample {
  readonly traffic: string
  readonly request: Forwarded
}

function dropOf(chain: ForwardChain, { traffic, request }: Sample) {
  const reply: Forwarded = {
    ...request,
    in: request.out,
    out: request.in,
    source: request.destination,
    destination: request.source,
    port: undefined,
    states: request.states.map((state) => (state === 'new' ? 'established' : state)),
  }
  for (const packets of [request, reply]) {
    const decision = decide(chain, packets)
    if (decision.verdict === 'drop') return { traffic, by: decision.by }
  }
  return undefined
}

function sampleTraffic(state: DesiredState, family: Family, outside: string): readonly Sample[] {
  const egress = state.uplinks.flatMap(({ interface: name, router, subnets, ...uplink }) => {
    const routed = subnets
      .map(({ subnet }) => subnet)
      .filter((subnet) => isIpv6(subnet) === (family === 6))
    const link = family === 4 ? uplink.routerAddress : uplink.link6?.inside
    // Subnets in NAT mode reach the host with the router's address on the uplink.
    const sources = routed.length > 0 || link === undefined ? routed : [hostCidr(link)]
    return sources.map((source) => ({
      traffic: `the external traffic of ${routed.length > 0 ? source : `router ${router}`}`,
      request: { family, in: name, out: outside, source, protocol: 'tcp', states: ['new'] },
    }))
  })
  const published = state.portMappings.flatMap((mapping) => {
    const { interface: out, protocol, port, hostPort, hostAddress = '' } = mapping
    const address = family === 4 ? mapping.address : mapping.address6
    if (address === undefined || /^(127\.|::1$)/.test(hostAddress)) return []
    const destination = hostCidr(address)
    const states = ['new', 'dnat']
    return {
      traffic: `connections to the published port ${hostPort}/${protocol}`,
      request: { family, in: outside, out, destination, protocol, port, states },
    }
  })
  return [...egress.slice(0, samplesMax), ...published.slice(0, samplesMax)]
}

/** Returns the interfaces of the default routes. On a host without one, any routed interface may be external. */
function externalInterfaces(network: HostNetwork, family: Family): readonly string[] {
  const routes = (family === 4 ? network.routes : network.routes6).filter(
    ({ interface: name = 'lo' }) => !/^(lo|docker.*|br-.*|veth.*)$/.test(name) && !isVethName(name),
  )
  const defaults = routes.filter(({ dst }) => /\/[01]$/.test(dst))
  const names = (defaults.length > 0 ? defaults : routes).flatMap((route) => route.interface ?? [])
  return [...new Set(names)].slice(0, 8)
}

/** Returns shell commands that exempt uplinks. MidoNet's own table still drops unsolicited inbound traffic. */
function acceptCommands({ command, table }: ForwardChain, chain: string): string {
  const commands =
    command === 'nft'
      ? ['iifname', 'oifname'].map(
          (match) => `nft 'insert rule ${table} ${chain} ${match} ${uplinkWildcards.nft} accept'`,
        )
      : ['-i', '-o'].map(
          (option) => `${command} -w -I ${chain} ${option} ${uplinkWildcards.iptables} -j ACCEPT`,
        )
  return commands.join(' && ')
}
