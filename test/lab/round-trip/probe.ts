/** The traffic of a round trip, and its judge, which shares no code with the product. */
import { once } from 'node:events'
import { Socket } from 'node:net'
import { connect } from 'node:tls'
import { lookUp } from '../dns-upstream.ts'
import type { Port } from '../history/oracle.ts'
import { ports, Station } from '../history/station.ts'
import type { Random } from '../random.ts'
import { bindSocket } from '../traffic/sockets.ts'
import { servers, srvNames, tlsNames } from './world.ts'

const dockerResolver = '127.0.0.11'
/** Denied ingress is dropped, so only the end of a wait shows it. */
const waitsMs = { passing: 15_000, denied: 400 } as const

/** The network namespace of a running container. */
export class Client extends Station {
  readonly namespace: string

  constructor(id: string, namespace: string) {
    super(id, namespace)
    this.namespace = namespace
  }

  /** Logs a lookup that fails for another reason than a policy, which the result of its probe would not show. */
  override async lookUp(name: string, withinMs: number): Promise<string | undefined> {
    const { rcode, addresses } = await lookUp(this.namespace, dockerResolver, name, { withinMs })
    if (withinMs === waitsMs.passing && addresses.length === 0 && rcode !== 'NXDOMAIN')
      console.log(`the lookup of ${name} in ${this.id} has ended with ${rcode}`)
    return addresses[0]
  }
}

/** One connection or lookup. */
export interface Probe {
  readonly title: string
  /** The permissions that it needs. It must be denied unless the observed traffic has needed all of them. */
  readonly needs: readonly string[]
  readonly passes: (withinMs: number) => Promise<boolean>
}

/** The traffic that is observed and repeated, and a sample of other traffic. */
export interface Traffic {
  readonly used: readonly Probe[]
  readonly others: readonly Probe[]
}

/** Chooses about a third of the probes as the used ones. */
export function chooseTraffic(
  random: Random,
  all: readonly Probe[],
  always: readonly Probe[] = [],
): Traffic {
  const used = [...always, ...all.filter(() => random.below(3) === 0)]
  const granted = new Set(used.flatMap(({ needs }) => needs))
  const others = all.filter(({ needs }) => !needs.every((need) => granted.has(need)))
  return { used, others: others.filter(() => random.below(2) === 0) }
}

/** Sends traffic that must pass, and describes what has failed. */
export async function findFailing(stage: string, probes: readonly Probe[]): Promise<string[]> {
  const results = await Promise.all(probes.map(({ passes }) => passes(waitsMs.passing)))
  return probes.flatMap(({ title }, at) => (results[at] ? [] : `${stage}: ${title} fails`))
}

/** Sends traffic that must be denied, and describes what has passed. */
export async function findPassing(probes: readonly Probe[]): Promise<string[]> {
  const results = await Promise.all(probes.map(({ passes }) => passes(waitsMs.denied)))
  return probes.flatMap(({ title }, at) =>
    results[at] ? `${title} passes, but was not observed` : [],
  )
}

export function portText({ number, protocol }: Port): string {
  return `${number}/${protocol}`
}

/** Makes one connection, and closes it. */
export async function reaches(
  from: Station,
  ...target: Parameters<Station['reach']>
): Promise<boolean> {
  const reached = await from.reach(...target)
  reached?.talk?.socket.destroy()
  return reached !== undefined
}

/** Returns an SRV lookup that no connection follows. */
export function lookupProbe(owner: string, client: () => Client, name: string): Probe {
  return {
    title: `${owner} looks up ${name}`,
    needs: [`${owner} ${name}`],
    async passes(withinMs) {
      const { rcode } = await lookUp(client().namespace, dockerResolver, name, {
        type: 'SRV',
        withinMs,
      })
      return rcode === 'NOERROR'
    },
  }
}

/** Returns all traffic that a service or job can send to the mock servers. */
export function externalProbes(owner: string, client: () => Client): readonly Probe[] {
  const plain = Object.entries(servers).flatMap(([name, address]) =>
    ports.map(
      (port): Probe => ({
        title: `${owner} to ${name}:${portText(port)}`,
        // Without TLS, the names of one address cannot be distinguished.
        needs: [`${owner} ${name}`, `${owner} ${address}:${portText(port)}`],
        async passes(withinMs) {
          const resolved = name === address ? address : await client().lookUp(name, withinMs)
          return resolved !== undefined && reaches(client(), resolved, port, withinMs)
        },
      }),
    ),
  )
  const secure = tlsNames.map(
    (name): Probe => ({
      title: `${owner} to ${name} with TLS`,
      needs: [`${owner} ${name}`, `${owner} ${name} TLS`],
      passes: (withinMs) => completesHandshake(client(), name, withinMs),
    }),
  )
  return [...plain, ...secure, ...srvNames.map((name) => lookupProbe(owner, client, name))]
}

async function completesHandshake(
  client: Client,
  servername: string,
  withinMs: number,
): Promise<boolean> {
  const host = await client.lookUp(servername, withinMs)
  if (host === undefined) return false
  // Node.js would assume that the socket is connected and start reading.
  const options = { fd: bindSocket(client.namespace, 'tcp', '0.0.0.0', 0), manualStart: true }
  const socket = new Socket(options).on('error', () => {}).connect({ host, port: 443 })
  const signal = AbortSignal.timeout(withinMs)
  try {
    await once(socket, 'connect', { signal })
    const secure = connect({ socket, servername, rejectUnauthorized: false }).on('error', () => {})
    await once(secure, 'secureConnect', { signal })
    return true
  } catch {
    return false
  } finally {
    socket.destroy()
  }
}
