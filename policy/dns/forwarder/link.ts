/**
 * The forwarder's network namespace and its link to the host. To containers and firewalls, the forwarder is a server
 * outside the host: Docker's own rules keep internal networks away from it, rules for the host's input do not apply,
 * and port 53 of the host stays free for other servers and for published ports.
 */
import { createSocket } from 'node:dgram'
import type { Links } from '../../../datapath/link.ts'
import { lookUpRoute } from '../../../datapath/linux/route-lookup.ts'
import { ServiceNamespace } from '../../../datapath/linux/service-namespace.ts'
import { setSocketOption } from '../../../datapath/linux/syscall.ts'
import { kernelSettings, runCommand } from '../../../gateway/host/exec.ts'
import { dnsForwarderLink } from '../../../gateway/host/nftables.ts'
import { orAfter } from '../../../runtime/wait.ts'
import { hostCidr } from '../../../topology/cidr.ts'
import { dnsPort } from '../../../topology/policy/dns-proxy.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { limits as listenerLimits } from '../listener.ts'

/** The limits of the link. */
export const limits = {
  /** The packets per second of all clients together. */
  rate: 10_000,
  /** The sources whose rate the kernel follows. Further ones count only towards the total. */
  sources: 4_096,
  /** The queue of the UDP socket, which must hold the bursts of several clients. */
  queueBytes: 2 * 1024 * 1024,
  probes: 4,
  probeMs: 250,
} as const

/** The first address of the host's end. Masquerading uses it, so it does not identify a client. */
const gatewayAddress = '169.254.0.54'
/** The source address of the host's own queries, including those of containers on the host's network. */
export const hostSource = '169.254.0.55'

const route = {
  dst: hostCidr(dnsProxyAddress),
  gateway: undefined,
  interface: dnsForwarderLink,
  source: hostSource,
}
/** SOL_SOCKET and SO_RCVBUFFORCE of asm-generic/socket.h. */
const socketLevel = 1
const forcedQueue = 33

/** The kernel drops a flood, which would otherwise fill the queue that all clients share. */
const floodRules = `table ip midonet {
  set sources {
    type ipv4_addr
    size ${limits.sources}
    flags dynamic, timeout
    timeout 5s
  }
  chain input {
    type filter hook input priority filter;
    update @sources { ip saddr limit rate over ${listenerLimits.floodRate}/second burst 1000 packets } drop
    limit rate over ${limits.rate}/second burst ${limits.rate} packets drop
  }
}
`

/** The forwarder cannot be set up or reached. */
export class ForwarderError extends Error {
  override readonly name = 'ForwarderError'
  readonly code = 'DNS_FORWARDER'
}

/** The namespace with its link. Both disappear with the agent. */
export class ForwarderLink {
  readonly #links: Links
  readonly #namespace: ServiceNamespace

  /** @throws LinkError, SystemCallError */
  constructor(links: Links) {
    this.#links = links
    this.#namespace = new ServiceNamespace(links, {
      name: dnsForwarderLink,
      mac: '02:a8:9c:de:39:35',
      cidr: `${dnsProxyAddress}/28`,
      gateway: gatewayAddress,
    })
  }

  /** Makes the namespace reachable. @throws ForwarderError, LinkError */
  async connect(): Promise<void> {
    const nft = () => runCommand('nft', ['-f', '-'], floodRules)
    const { code, stderr } = await this.#namespace.enter(nft)
    if (code === undefined) throw new ForwarderError('the command nft is missing; install nftables')
    if (code !== 0) throw new ForwarderError(`nft rejects its rate limits: ${stderr.trim()}`)
    kernelSettings.write(`net/ipv4/conf/${dnsForwarderLink}/forwarding`, '1')
    for (const address of [gatewayAddress, hostSource])
      this.#links.addAddress(dnsForwarderLink, hostCidr(address))
    this.#links.setRoute(route)
  }

  /** Whether the host still has the link, its addresses and its route. */
  get isIntact(): boolean {
    const links = this.#links
    const own = links.addresses().filter((address) => address.interface === dnsForwarderLink)
    return (
      links.find(dnsForwarderLink)?.up === true &&
      own.map(({ cidr }) => cidr).join() === [gatewayAddress, hostSource].map(hostCidr).join() &&
      links
        .routes()
        .some(
          (candidate) => candidate.dst === route.dst && candidate.interface === route.interface,
        ) &&
      kernelSettings.read(`net/ipv4/conf/${dnsForwarderLink}/forwarding`) === '1'
    )
  }

  /** Returns the descriptor of a bound socket. @throws SystemCallError */
  bind(protocol: 'udp' | 'tcp'): number {
    const fd = this.#namespace.bind(protocol, dnsProxyAddress, dnsPort)
    if (protocol === 'udp') setSocketOption(fd, socketLevel, forcedQueue, limits.queueBytes)
    return fd
  }

  close(): void {
    this.#namespace.close()
  }
}

/** Returns the reason why the host cannot reach the forwarder, if there is one. */
export async function findObstacle(): Promise<string | undefined> {
  const decision = lookUpRoute({ dst: dnsProxyAddress })
  if (decision.kind === 'local')
    return `the host itself has the address ${dnsProxyAddress}; remove it, or set MIDONET_DNS_FORWARDER=off`
  if (decision.kind === 'none' || decision.link.name !== dnsForwarderLink)
    return (
      `a routing rule, such as that of a VPN, diverts ${dnsProxyAddress}; ` +
      `run: ip rule add to ${dnsProxyAddress} lookup main priority 100`
    )
  if (await responds()) return undefined
  return `the host's own queries get no response; allow input and output on ${dnsForwarderLink} in its firewall`
}

/** Sends a header without a question, to which the forwarder responds without asking a server. */
async function responds(): Promise<boolean> {
  // A firewall's drop fails the send, which counts as no response.
  const socket = createSocket('udp4').on('error', () => undefined)
  const response = new Promise<boolean>((resolve) => socket.once('message', () => resolve(true)))
  try {
    for (let sent = 0; sent < limits.probes; sent++) {
      socket.send(Buffer.alloc(12), dnsPort, dnsProxyAddress)
      if (await orAfter(limits.probeMs, response, false)) return true
    }
    return false
  } finally {
    socket.close()
  }
}
