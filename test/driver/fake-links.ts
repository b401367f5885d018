/** An in-memory fake of the kernel's links, with fault injection. */

import { setImmediate } from 'node:timers/promises'
import type { HostEvent } from '../../datapath/link.ts'
import {
  type HostRoute,
  type Link,
  LinkError,
  type Links,
  type VethRequest,
} from '../../datapath/link.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { waitFor } from '../wait.ts'

interface FakeLink {
  index: number
  name: string
  mac: string
  mtu: number
  up: boolean
  peer: FakeLink | undefined
  /** Whether Docker has moved the link into a container's namespace. */
  elsewhere: boolean
}

/** A fake of the host's links. */
export class FakeLinks implements Links {
  /** A test emits the kernel's events itself. */
  readonly events = new Emitter<readonly HostEvent[]>()
  readonly watch = this.events.watch.bind(this.events)
  readonly #links: FakeLink[] = []
  readonly #addresses: { interface: string; cidr: string }[] = []
  readonly #routes: HostRoute[] = []
  readonly #reserved = new Set<string>()
  #nextIndex = 2
  /** The names of the methods that currently fail. */
  readonly failing = new Set<keyof Links>()
  created = 0

  list(): readonly Link[] {
    this.#fail('list')
    return this.#links.filter(({ elsewhere }) => !elsewhere).map(describe)
  }

  find(name: string): Link | undefined {
    return this.list().find((link) => link.name === name)
  }

  /** Returns whether a link exists in any namespace. */
  exists(name: string): boolean {
    return this.#links.some((link) => link.name === name)
  }

  createVeth({ name, peerName, mac, peerMac, mtu }: VethRequest): void {
    this.#fail('createVeth')
    if (this.find(name) !== undefined || this.find(peerName) !== undefined)
      throw new LinkError('EEXIST', `${name} or ${peerName} exists`)
    this.created++
    const make = (own: string, address: string | undefined, up: boolean): FakeLink => {
      const index = this.#nextIndex++
      return { index, name: own, mac: address ?? '', mtu, up, peer: undefined, elsewhere: false }
    }
    const host = make(name, mac, true)
    const peer = make(peerName, peerMac, false)
    host.peer = peer
    peer.peer = host
    this.#links.push(host, peer)
  }

  async removeInBackground(name: string): Promise<void> {
    await setImmediate()
    this.remove(name)
  }

  remove(name: string): void {
    this.#fail('remove')
    const link = this.#links.find((entry) => entry.name === name && !entry.elsewhere)
    for (const end of [link, link?.peer]) {
      const at = end === undefined ? -1 : this.#links.indexOf(end)
      if (at >= 0) this.#links.splice(at, 1)
    }
  }

  /** Moves a link into a container, as Docker does after Join. */
  take(name: string): void {
    const link = this.#links.find((entry) => entry.name === name)
    if (link !== undefined) link.elsewhere = true
  }

  setDown(name: string): void {
    const link = this.#links.find((entry) => entry.name === name)
    if (link !== undefined) link.up = false
  }

  setUp(name: string): void {
    const link = this.#links.find((entry) => entry.name === name)
    if (link !== undefined) link.up = true
  }

  setMtu(name: string, mtu: number): void {
    const link = this.#links.find((entry) => entry.name === name)
    if (link !== undefined) link.mtu = mtu
  }

  addAddress(name: string, cidr: string): void {
    this.#addresses.push({ interface: name, cidr })
  }

  removeAddress(name: string, cidr: string): void {
    const at = this.#addresses.findIndex(
      (assigned) => assigned.interface === name && assigned.cidr === cidr,
    )
    if (at >= 0) this.#addresses.splice(at, 1)
  }

  addresses6(): readonly never[] {
    return []
  }

  addresses(): readonly { readonly interface: string; readonly cidr: string }[] {
    this.#fail('addresses')
    return this.#addresses
  }

  setRoute(route: HostRoute): void {
    this.#routes.push(route)
  }

  removeRoute(route: HostRoute): void {
    const at = this.#routes.findIndex((entry) => entry.dst === route.dst)
    if (at >= 0) this.#routes.splice(at, 1)
  }

  routes(): readonly HostRoute[] {
    return this.#routes
  }

  routes6(): readonly never[] {
    return []
  }

  setReserved(subnet: string, isReserved: boolean): void {
    if (isReserved) this.#reserved.add(subnet)
    else this.#reserved.delete(subnet)
  }

  reservedSubnets(): readonly string[] {
    return [...this.#reserved]
  }

  #fail(call: keyof Links): void {
    if (this.failing.has(call)) throw new LinkError('ENOBUFS', `${call} failed`)
  }
}

function describe(link: FakeLink): Link {
  return {
    index: link.index,
    name: link.name,
    mac: link.mac,
    mtu: link.mtu,
    up: link.up,
    kind: 'veth',
    peerIndex: link.peer?.index,
    peerElsewhere: link.peer?.elsewhere === true,
  }
}

/** Waits until `count` links remain and returns their names. Links are deleted shortly after the response. */
export async function linksLeft(links: FakeLinks, count: number): Promise<readonly string[]> {
  const names = () => links.list().map(({ name }) => name)
  return await waitFor(`${count} links`, names, ({ length }) => length === count)
}
