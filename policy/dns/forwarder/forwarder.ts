/** A running DNS forwarder. It ends with its scope. */
import type { Core } from '../../../core/core.ts'
import { isDockerBridgeName } from '../../../gateway/host/iptables.ts'
import { dnsForwarderLink, dnsSourceNat } from '../../../gateway/host/nftables.ts'
import { isVethName } from '../../../names/interface-name.ts'
import { displayName } from '../../../names/names.ts'
import { formatIp, parseIp } from '../../../packet/address.ts'
import type { Scope } from '../../../runtime/scope.ts'
import { requireBlock } from '../../../topology/cidr.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import type { Change } from '../../../topology/store/store.ts'
import { cachedByIdentity } from '../../../values/cache.ts'
import { errorMessage } from '../../../values/error.ts'
import { contains } from '../../../values/lookup.ts'
import { Listener } from '../listener.ts'
import type { Upstream } from '../upstream.ts'
import { ForwarderLink, hostSource } from './link.ts'
import { ListedAddresses, type ListedDependencies } from './listed.ts'
import { Relay, type Verdict } from './relay.ts'

/** The parts of the core that the forwarder needs. */
export type ForwarderCore = ListedDependencies & Pick<Core, 'links' | 'gateway'>

/** Starts the forwarder. Returns its link. @throws ForwarderError, LinkError, SystemCallError */
export async function openForwarder(
  scope: Scope,
  core: ForwarderCore,
  upstream: Pick<Upstream, 'relay'>,
): Promise<Pick<ForwarderLink, 'isIntact'>> {
  const { store, hostId, links, names, docker } = core
  const warn = (reason: string, source?: string) => {
    const container = docker.containers?.find(({ endpoints }) =>
      endpoints.some(({ addresses }) => contains(addresses, source)),
    )
    const client = container ? `container ${container.name}` : (source ?? 'all its clients')
    scope.warn(
      `the DNS forwarder cannot serve ${source === hostSource ? 'the host' : client}: ${reason}`,
    )
  }
  const listed = new ListedAddresses(scope, core, () => relay.distrust())
  const judge = async (source: string): Promise<Verdict> => {
    if (source === hostSource) return 'allowed'
    const owner = await listed.ownerOf(source)
    if (owner === 'other') return 'allowed'
    if (owner === 'unknown') {
      const remedy = 'check that `docker ps` works'
      warn(`it is not known yet whether the client has an egress list; ${remedy}`, source)
      return 'unknown'
    }
    scope.warn(
      `the DNS forwarder refuses container ${displayName(owner.endpoint, names)}, which has an egress list but sends ` +
        "its queries through another driver's network; disconnect it from that network",
    )
    return 'refused'
  }
  const relay = new Relay({ upstream, identify: identifier(core), judge, warn })
  const resync = () => relay.distrust()
  scope.watch({
    name: 'dns-forwarder-links',
    source: links,
    handle: (events) => {
      // Each address on a bridge comes and goes with a veth pair.
      const isForeign = (event: (typeof events)[number]) =>
        event.kind === 'link' && !isVethName((event.link ?? event.before)?.name ?? '')
      if (events.some((event) => event.kind === 'lost' || isForeign(event))) resync()
    },
    resync,
  })
  scope.watch({
    name: 'dns-forwarder-lists',
    source: store,
    handle: ({ changes }) => {
      if (changes.some((change) => concernsEgressList(change, hostId))) resync()
    },
    resync,
  })
  const link = scope.own(new ForwarderLink(links))
  const listener = scope.own(
    new Listener({
      addresses: [dnsProxyAddress],
      bind: (protocol) => link.bind(protocol),
      quotaOf: (source) => relay.quotaOf(source),
      respond: (message, transport, source) => relay.respond(message, transport, source),
      failed: (error) => warn(errorMessage(error)),
      warn,
    }),
  )
  scope.onClose(() => listener.finish())
  await link.connect()
  return link
}

/** Returns the reversal of the source NAT. It keeps the forwarder closed even if the firewall's rules are lost. */
function identifier({ links, gateway }: ForwarderCore): (source: string) => string | undefined {
  const { mask, flip } = dnsSourceNat
  const subnetsOf = cachedByIdentity((all: ReturnType<typeof links.addresses>) =>
    all
      .filter(
        (address) =>
          address.cidr === `${hostSource}/32` || links.find(address.interface)?.kind === 'bridge',
      )
      .map(({ interface: name, cidr }) => {
        const { first, last } = requireBlock(cidr)
        return { name, first: Number(first), last: Number(last) }
      }),
  )
  return (source) => {
    if (source === hostSource) return source
    const low = ((parseIp(source) ?? 0) ^ flip) >>> 0
    if (low > mask) return undefined
    const { closed } = gateway.ruleInputs().environment
    for (const { name, first, last } of subnetsOf(links.addresses())) {
      const address = ((first & ~mask) | low) >>> 0
      if (address < first || address > last) continue
      if (name === dnsForwarderLink || isDockerBridgeName(name) || closed.includes(name))
        return formatIp(address)
    }
    return undefined
  }
}

function concernsEgressList({ kind, before, value }: Change, host: string): boolean {
  return (
    kind === 'endpoint' &&
    [before, value].some(
      (endpoint) => endpoint?.host === host && endpoint.policy?.egress !== undefined,
    )
  )
}
