/**
 * The observation points of the sensor. A container is one place, with all its networks. A router's exterior ports
 * form another place, which outlives the containers behind it, so a late reply from the outside stays a reply. The
 * places are hashes, because the sensor's entries also outlive the agent.
 */
import { createHash } from 'node:crypto'
import {
  DatapathError,
  type PointSelector,
  type Sensor,
  type SensorPoint,
} from '../../datapath/datapath.ts'
import { jobOfNetwork } from '../../names/job.ts'
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import { protoIcmp, protoIcmpv6, protoTcp } from '../../packet/extract.ts'
import { type FlowKey, reverseKey } from '../../packet/flow-key.ts'
import { ipProto, tcpFlags, tpSrc, tunnelId } from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../../simulator/device/device.ts'
import { balancedErrands, errands, readKey } from '../../simulator/device/tunnel-key.ts'
import { echo4, echo6 } from '../../simulator/state/tuple.ts'
import { hostCidr } from '../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import type { Endpoint } from '../../topology/model.ts'
import { isPublic } from '../../topology/policy/ranges.ts'
import { isOfServicePort } from '../../topology/service-port.ts'
import type { Change } from '../../topology/store/store.ts'
import { tupleOf } from './one-way.ts'

type Point = readonly [PointSelector, SensorPoint]

/** The role of a packet in its connection. That of a TCP segment is unknown if the sensor lacks its SYN. */
export type Role = 'request' | 'reply' | 'unknown'

/** A mirrored copy is not a connection of its receiver. */
const recordedErrands = [
  errands.deliver,
  errands.again,
  errands.past,
  ...Object.values(balancedErrands),
]
/** The owner of the points of the tunnel interfaces. No port has this id. */
const tunnelsOwner = ''

/** Keeps the sensor's points in line with the ports of this host. */
export class Points {
  /** The ports whose points did not fit into the sensor. */
  readonly unwatched = new Set<string>()
  readonly #sensor: Sensor | undefined
  readonly #topology: VirtualTopology
  /** The local endpoints, and the remote ones that have a public address. */
  readonly #endpoints = new Map<string, Endpoint>()
  /** The objects whose names are known not to be those of a job's network. */
  readonly #lasting = new Set<string>()
  readonly #vteps = new Map<string, { readonly vni: number; readonly tunnelKey: number }>()
  /** The ids of each owner's points. Two owners can have one point, as when an address moves. */
  readonly #owned = new Map<string, readonly string[]>()
  readonly #users = new Map<string, number>()
  /** The place and the addresses of each local port. */
  readonly #local = new Map<
    string,
    { readonly place: number; readonly addresses: readonly string[] }
  >()

  constructor(sensor: Sensor | undefined, topology: VirtualTopology) {
    this.#sensor = sensor
    this.#topology = topology
  }

  /** Follows a batch that the topology has applied. */
  follow(changes: readonly Change[]): void {
    if (this.#sensor === undefined) return
    const ids = new Set<string>()
    const named = new Set<string>()
    for (const { kind, id, value } of changes) {
      if (kind === 'endpoint') {
        const isKept =
          value && (value.host === this.#topology.host || publicAddressesOf(value).length > 0)
        if (isKept) this.#endpoints.set(id, value)
        else this.#endpoints.delete(id)
      } else if (kind === 'vtepPort') {
        if (value === undefined) this.#vteps.delete(id)
        else this.#vteps.set(id, value)
      } else if (kind === 'dockerName' && !this.#topology.ports.has(id)) {
        named.add(id)
        if (value === undefined || value.names.some(jobOfNetwork)) this.#lasting.delete(id)
        else this.#lasting.add(id)
      } else if (kind !== 'port' && kind !== 'binding') continue
      ids.add(id)
    }
    if (named.size > 0)
      for (const { id, network } of this.#endpoints.values()) if (named.has(network)) ids.add(id)
    for (const id of [...ids, ...this.unwatched]) this.update(id)
  }

  /** Call it when a port has got or lost its vport. */
  update(id: string): void {
    const endpoint = this.#endpoints.get(id)
    const port = this.#topology.ports.get(id)
    const isLocal = port !== undefined && (port.vport !== 0 || this.#vteps.has(id))
    const unmerged = (endpoint ? publicAddressesOf(endpoint) : []).map(
      (address): Point => [selectorOf(0, address), { place: placeOf(id) }],
    )
    // The last entries of a container are read after its interface has gone.
    if (port === undefined) this.#local.delete(id)
    const { proxy, hasServers } = this.#topology.dnsClients
    // A proxy of the agent only sends replies, unless it asks a container's own DNS server.
    const isClient = !isOfServicePort(id) || (port === proxy && hasServers)
    const own = isLocal && isClient ? this.#pointsOf(port, endpoint) : []
    this.#replace(id, [...unmerged, ...own])
  }

  /** Call it when the vports of the tunnels may have changed. */
  setTunnels(vports: ReadonlySet<number>): void {
    const point = { place: placeOf(tunnelsOwner), isTunnel: true }
    this.#replace(
      tunnelsOwner,
      [...vports].map((number) => [{ kind: 'vport', number }, point]),
    )
  }

  /** Removes the points that a previous agent has left. */
  removeUnknown(): void {
    for (const id of this.#sensor?.points() ?? [])
      if (!this.#users.has(id)) this.#sensor?.removePoint(id)
  }

  /** Returns the ids of the local ports of a place. For a router, that is the port with the address, if it has one. */
  portsAt(place: number, address: string): readonly string[] {
    const all = [...this.#local]
    const behind = all.filter(([id, { addresses }]) => {
      const port = this.#topology.ports.get(id)
      return port !== undefined && addresses.includes(address) && scopeOf(port) === place
    })
    const found = behind.length > 0 ? behind : all.filter(([, local]) => local.place === place)
    return found.map(([id]) => id)
  }

  /** Returns the role that the sensor's entries give a packet that the agent has received. */
  roleOf(key: FlowKey): Role {
    const protocol = ipProto(key)
    if (protocol === protoIcmp || protocol === protoIcmpv6)
      return tpSrc(key) === (protocol === protoIcmp ? echo4 : echo6).reply ? 'reply' : 'request'
    if (protocol === protoTcp && (tcpFlags(key) & tcpSyn) !== 0)
      return (tcpFlags(key) & tcpAck) === 0 ? 'request' : 'reply'
    const sensor = this.#sensor
    const topology = this.#topology
    const port =
      topology.ingressOf(key) ?? readKey(tunnelId(key), (own) => topology.portOfKey(own))?.port
    if (sensor === undefined || port === undefined) return 'request'
    // NAT may have changed the packet since its point, and a TCP connection has an entry only where it has entered.
    const { dst } = tupleOf(key)
    const receivers = [...this.#local.values()].filter(({ addresses }) => addresses.includes(dst))
    const places = [
      this.#local.get(port.id)?.place ?? 0,
      ...receivers.map(({ place }) => place),
      scopeOf(port),
    ]
    const reverse = reverseKey(key)
    const has = (place: number, request: FlowKey) =>
      sensor.hasRequest(place, true, request) || sensor.hasRequest(place, false, request)
    for (const place of new Set(places)) {
      if (has(place, key)) return 'request'
      if (has(place, reverse)) return 'reply'
    }
    return protocol === protoTcp ? 'unknown' : 'request'
  }

  #pointsOf(port: VirtualPort, endpoint: Endpoint | undefined): readonly Point[] {
    const vtep = this.#vteps.get(port.id)
    const entersOutbound = port.kind === 'bridge'
    const name = vtep === undefined ? (endpoint?.sandbox ?? port.id) : `vni ${vtep.vni}`
    const place = entersOutbound ? placeOf(name) : scopeOf(port)
    const addresses = endpoint
      ? addressesOfEndpoint(endpoint)
      : (this.#topology.stationOf(port.id)?.addresses ?? [])
    this.#local.set(port.id, { place, addresses })
    const own = { place, entersOutbound, mergesServers: this.#mergesServers(endpoint) }
    const remote = { ...own, entersOutbound: !entersOutbound, isRemote: true }
    const key = (vtep ?? this.#topology.bindings.get(port.id))?.tunnelKey
    const keys = key === undefined ? [] : recordedErrands.map((errand) => key ^ errand)
    return [
      [
        vtep ? { kind: 'tunnelKey', number: vtep.vni } : { kind: 'vport', number: port.vport },
        endpoint?.policy === undefined ? own : { ...own, countsMulticast: true },
      ],
      ...keys.map((number): Point => [{ kind: 'tunnelKey', number }, remote]),
      ...addresses.map((address): Point => [selectorOf(scopeOf(port), address), own]),
    ]
  }

  /** Observe mode and jobs promise each destination. A list without `internet` has a verdict for each. */
  #mergesServers(endpoint: Endpoint | undefined): boolean {
    const { egress, observes = false } = endpoint?.policy ?? {}
    if (endpoint === undefined || egress === undefined || observes) return !observes
    const isLasting = endpoint.cni !== undefined || this.#lasting.has(endpoint.network)
    return isLasting && egress.some((entry) => /^(internet|any)($|[:/])/.test(entry))
  }

  #replace(owner: string, points: readonly Point[]): void {
    const sensor = this.#sensor
    if (sensor === undefined) return
    const ids: string[] = []
    this.unwatched.delete(owner)
    try {
      for (const [selector, point] of points) ids.push(sensor.setPoint(selector, point))
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      this.unwatched.add(owner)
    }
    for (const id of ids) this.#users.set(id, (this.#users.get(id) ?? 0) + 1)
    for (const id of this.#owned.get(owner) ?? []) {
      const users = (this.#users.get(id) ?? 1) - 1
      if (users > 0) this.#users.set(id, users)
      else if (this.#users.delete(id)) sensor.removePoint(id)
    }
    if (ids.length > 0) this.#owned.set(owner, ids)
    else this.#owned.delete(owner)
  }
}

function placeOf(name: string): number {
  return createHash('sha256').update(name).digest().readUInt32LE() || 1
}

/** Returns the place of a port's router. */
function scopeOf(port: VirtualPort): number {
  const [link] = port.kind === 'router' ? [port] : port.bridge.routerPorts
  return placeOf(`router ${link?.router.id ?? port.id}`)
}

function selectorOf(scope: number, text: string): PointSelector {
  const address6 = parseIpv6(text)
  const address = address6 === undefined ? [parseIp(text) ?? 0] : wordsOf6(address6)
  return { kind: 'address', scope, address }
}

function publicAddressesOf(endpoint: Endpoint): readonly string[] {
  return addressesOfEndpoint(endpoint).filter((address) => isPublic(hostCidr(address)))
}
