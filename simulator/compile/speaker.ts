/**
 * Assignment of routing daemons to router ports. A port has a daemon if its router has an AS number and a BGP
 * peer in one of the port's subnets. The daemon of an exterior port runs on the port's host. The daemon of a
 * linked port runs on the host of its binding (topology/bgp.ts). The daemon's interface is bound like a
 * port's.
 */
import { contains, parseIp, parseIpv6 } from '../../packet/address.ts'
import { contains6 } from '../../packet/address6.ts'
import { isSpeakerBinding, speakerInterface } from '../../topology/bgp.ts'
import type { BgpPeer, Binding } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { Speaker, VirtualPort, VirtualRouterPort } from '../device/device.ts'
import type { RemotePort } from '../device/remote.ts'
import { Distinguisher, Distinguisher6 } from '../table/distinguisher.ts'
import { type Tag, vportTag } from '../table/tag.ts'
import { wordsOf } from './compile.ts'

/** The prefix of the binding ids of daemons. No port id can start with it. */
const prefix = '/bgp/'

/** The parts of the topology that speakers depend on. */
export interface SpeakerDependencies {
  readonly ports: ReadonlyMap<string, VirtualPort>
  /** This host's bindings, including those of daemons. */
  readonly bindings: Map<string, Binding>
  readonly host: string
  /** Looks up remote daemons by their prefixed binding id. */
  readonly peers: { remoteOf(id: string): RemotePort | undefined }
}

interface Wanted {
  readonly port: VirtualRouterPort
  readonly peers: readonly string[]
  readonly isHere: boolean
}

interface Speaking {
  readonly port: VirtualRouterPort
  readonly text: string
  readonly isHere: boolean
  vport: number
}

type BindingChange = Extract<Change, { kind: 'binding' }>

/**
 * Returns the changes with the bindings of daemons renamed, so that they are not treated as bindings of their
 * ports.
 */
export function nameSpeakers(changes: readonly Change[]): readonly Change[] {
  return changes.flatMap((change): Change[] => {
    if (change.kind !== 'binding') return [change]
    const { kind, id, value, before } = change
    const comes = isSpeakers(value)
    const goes = isSpeakers(before)
    if (!comes && !goes) return [change]
    const spoken: BindingChange = {
      kind,
      id: prefix + id,
      value: comes ? value : undefined,
      before: goes ? before : undefined,
    }
    const plain: BindingChange = {
      kind,
      id,
      value: comes ? undefined : value,
      before: goes ? undefined : before,
    }
    return [spoken, plain].filter((part) => (part.value ?? part.before) !== undefined)
  })
}

function isSpeakers(binding: Binding | undefined): boolean {
  return binding !== undefined && isSpeakerBinding(binding)
}

/** Returns whether a binding id belongs to a daemon. */
export function isSpeakerName(id: string): boolean {
  return id.startsWith(prefix)
}

/** Returns the port id of a binding, including a daemon's binding. */
export function portNamed(id: string): string {
  return isSpeakerName(id) ? id.slice(prefix.length) : id
}

/** Maintains the `speaker` of each router port. */
export class Speakers {
  /** The routers that have an AS number. */
  readonly #routers = new Set<string>()
  readonly #peers = new Map<string, BgpPeer>()
  /** The host that runs the daemon of each linked port. */
  readonly #places = new Map<string, string>()
  /** The configuration and vport of each daemon. The vport survives a replacement of the port. */
  readonly #speaking = new Map<string, Speaking>()
  readonly #byVport = new Map<number, VirtualRouterPort>()

  /** Returns the port of the daemon behind a vport. */
  portOf(vport: number): VirtualRouterPort | undefined {
    return this.#byVport.get(vport)
  }

  /** Applies a batch after ports and bindings. Pushes the ids of added and removed bindings. */
  apply(
    changes: readonly Change[],
    dependencies: SpeakerDependencies,
    tags: Tag[],
    bindings: string[],
  ): void {
    let matters = false
    for (const { kind, id, value } of changes) {
      if (kind === 'router' && value?.asn !== undefined) this.#routers.add(id)
      else if (kind === 'router') this.#routers.delete(id)
      if (kind === 'bgpPeer' && value !== undefined) this.#peers.set(id, value)
      else if (kind === 'bgpPeer') this.#peers.delete(id)
      if (kind === 'binding' && isSpeakerName(id)) this.#place(portNamed(id), value?.host)
      matters ||= kind === 'router' || kind === 'bgpPeer' || kind === 'port' || kind === 'binding'
    }
    if (!matters || (this.#peers.size === 0 && this.#speaking.size === 0)) return
    const wanted = this.#wanted(dependencies)
    for (const [id, { port, isHere }] of this.#speaking)
      if (wanted.get(id)?.isHere !== isHere) this.#silence(id, port, dependencies, tags, bindings)
    for (const [id, port] of wanted) this.#let(id, port, dependencies, tags, bindings)
  }

  /** Sets the vport of a daemon's binding, or 0 for none. Returns undefined if `id` is not a daemon's binding. */
  setVport(id: string, vport: number): readonly Tag[] | undefined {
    if (!isSpeakerName(id)) return undefined
    const known = this.#speaking.get(portNamed(id))
    if (known === undefined || known.vport === vport) return []
    const old = known.vport
    known.vport = vport
    if (old !== 0) this.#byVport.delete(old)
    this.#plug(known)
    return [known.port.tag, vportTag(old), vportTag(vport)]
  }

  /** Updates the path to a remote daemon. */
  reach(id: string, remote: RemotePort | undefined, tags: Tag[]): void {
    const known = this.#speaking.get(portNamed(id))
    if (known?.port.speaker === undefined || known.isHere) return
    known.port.speaker.remote = remote
    tags.push(known.port.tag)
  }

  #place(port: string, host: string | undefined): void {
    if (host === undefined) this.#places.delete(port)
    else this.#places.set(port, host)
  }

  #wanted({ ports, bindings, host }: SpeakerDependencies): ReadonlyMap<string, Wanted> {
    const wanted = new Map<string, Wanted>()
    const peers = [...this.#peers.values()].filter(({ router }) => this.#routers.has(router))
    if (peers.length === 0) return wanted
    for (const id of [...bindings.keys(), ...this.#places.keys()]) {
      const port = ports.get(id)
      const place = this.#places.get(id)
      if (port?.kind !== 'router' || (port.peer === undefined) !== (place === undefined)) continue
      const routerPeers = peers.filter(({ router }) => router === port.router.id)
      const on = routerPeers
        .map(({ address }) => address)
        .filter((address) => isInSubnetOf(port, address))
      const isHere = place === undefined || place === host
      if (on.length > 0) wanted.set(id, { port, peers: on, isHere })
    }
    return wanted
  }

  #let(
    id: string,
    { port, peers, isHere }: Wanted,
    dependencies: SpeakerDependencies,
    tags: Tag[],
    changed: string[],
  ): void {
    const text = peers.toSorted().join()
    const known = this.#speaking.get(id)
    if (known?.port === port && known.text === text) return
    const speaking = { port, text, isHere, vport: known?.vport ?? 0 }
    this.#speaking.set(id, speaking)
    const name = prefix + id
    const peers6 = wordsOf(peers)
    const own6 = (port.ipv6?.addresses ?? []).map(({ words }) => words)
    port.speaker = {
      peers: new Set(peers.flatMap((text) => parseIp(text) ?? []).map((address) => address | 0)),
      ipv6:
        peers6.length === 0
          ? undefined
          : { peers: new Distinguisher6(peers6), own: new Distinguisher6(own6) },
      own: new Distinguisher(port.addresses.map(({ address }) => address)),
      vport: 0,
      output: undefined,
      remote: isHere ? undefined : dependencies.peers.remoteOf(name),
    }
    this.#plug(speaking)
    tags.push(port.tag)
    if (known !== undefined || !isHere) return
    dependencies.bindings.set(name, {
      id: name,
      host: dependencies.host,
      interface: speakerInterface(id),
    })
    changed.push(name)
  }

  #silence(
    id: string,
    port: VirtualRouterPort,
    { bindings }: SpeakerDependencies,
    tags: Tag[],
    changed: string[],
  ): void {
    const { vport = 0, isHere = false } = this.#speaking.get(id) ?? {}
    this.#byVport.delete(vport)
    this.#speaking.delete(id)
    port.speaker = undefined
    tags.push(port.tag, vportTag(vport))
    if (!isHere) return
    bindings.delete(prefix + id)
    changed.push(prefix + id)
  }

  #plug({ port, vport }: Speaking): void {
    const speaker: Speaker | undefined = port.speaker
    if (speaker === undefined) return
    speaker.vport = vport
    speaker.output = vport === 0 ? undefined : Object.freeze({ kind: 'output', port: vport })
    if (vport !== 0) this.#byVport.set(vport, port)
  }
}

function isInSubnetOf({ addresses, ipv6 }: VirtualRouterPort, text: string): boolean {
  const address = parseIp(text)
  const address6 = parseIpv6(text)
  if (address !== undefined) return addresses.some((cidr) => contains(cidr, address))
  return address6 !== undefined && ipv6?.addresses.some((own) => contains6(own, address6)) === true
}
