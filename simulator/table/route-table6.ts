/**
 * A router's IPv6 routes. The trie, selection, masks and tags are those of route-table.ts, over four-word
 * addresses.
 */

import { commonBits, formatWords6, maskPrefix6, type Words6 } from '../../packet/address6.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { ipDstWord, ipSrcWord } from '../../packet/key-fields.ts'
import type { GuardBuilder } from './guard.ts'
import { byWeight, chooseRoute, type Exit, isRemote, nowhere } from './route-choice.ts'
import { excludeLongerRoutes } from './route-guard.ts'
import { routeTag, type Tag } from './tag.ts'

/** A compiled IPv6 route. */
export interface RouteEntry6<P extends Exit> {
  readonly id: string
  readonly dst: Words6
  readonly dstLength: number
  readonly src: Words6
  readonly srcLength: number
  readonly weight: number
  readonly action: 'port' | 'blackhole' | 'reject' | 'local'
  readonly port: P | undefined
  /** The next hop, or undefined if the destination is on the link. */
  readonly gateway: Words6 | undefined
}

/** The receiver of a lookup's mask bits and tags, usually a simulation. */
export interface RouteObserver6 {
  seeIpv6Src(bits: number): void
  seeIpv6Dst(bits: number): void
  tag(tag: Tag): void
  readonly guard?: Pick<GuardBuilder, 'dst'> | undefined
  /** Returns a hash that is equal for all packets of a connection. */
  hash(): number
}

/** The word indexes of the source and destination in a flow key. */
const srcAt = ipSrcWord
const dstAt = ipDstWord

interface Node<P extends Exit> {
  readonly prefix: Words6
  readonly length: number
  readonly tag: Tag
  /** Sorted by weight and then by id. */
  routes: readonly RouteEntry6<P>[]
  parent: Node<P> | undefined
  zero: Node<P> | undefined
  one: Node<P> | undefined
}

/** An IPv6 routing table. */
export class RouteTable6<P extends Exit> {
  readonly #router: string
  readonly #root: Node<P>
  readonly #noneTag: Tag
  #size = 0

  constructor(router: string) {
    this.#router = router
    this.#noneTag = routeTag(router, 'none6')
    this.#root = this.#node([0, 0, 0, 0], 0)
  }

  get size(): number {
    return this.#size
  }

  /** The IPv6 equivalent of `RouteTable.lookup`. */
  lookup(
    key: FlowKey,
    observer: RouteObserver6,
    via: readonly string[] = nowhere,
  ): RouteEntry6<P> | undefined {
    let node: Node<P> | undefined = this.#descend(key, observer)
    for (; node !== undefined; node = node.parent) {
      if (node.routes.length === 0) continue
      observer.tag(node.tag)
      const route = chooseRoute(
        node.routes,
        (route) => matchesSource(route, key, observer),
        observer,
        via,
      )
      if (route !== undefined) return route
    }
    observer.tag(this.#noneTag)
    return undefined
  }

  /** The IPv6 equivalent of `RouteTable.beyond`. */
  beyond(
    local: RouteEntry6<P>,
    key: FlowKey,
    observer: RouteObserver6,
  ): RouteEntry6<P> | undefined {
    const node = this.#find(local.dst, local.dstLength)
    return node?.routes.find(
      (route) => route.action === 'port' && !isRemote(route) && matchesSource(route, key, observer),
    )
  }

  /** Adds a route. Returns the tag of the lookups that it may affect. */
  add(route: RouteEntry6<P>): Tag {
    const node = this.#place(route.dst, route.dstLength)
    const known = node.routes.length > 0 ? node : nearest(node.parent)
    node.routes = [...node.routes, route].sort(byWeight)
    this.#size++
    return known?.tag ?? this.#noneTag
  }

  /** Removes a route. Returns the tag of the lookups that it may affect. */
  remove(route: RouteEntry6<P>): Tag | undefined {
    const node = this.#find(route.dst, route.dstLength)
    if (node === undefined) return undefined
    const left = node.routes.filter(({ id }) => id !== route.id)
    this.#size -= node.routes.length - left.length
    node.routes = left
    prune(node)
    return node.tag
  }

  #descend(key: FlowKey, observer: RouteObserver6): Node<P> {
    let node = this.#root
    let bits = 0
    while (node.length < 128) {
      const bit = ((key[dstAt + (node.length >>> 5)] ?? 0) >>> (31 - (node.length & 31))) & 1
      const child = bit === 1 ? node.one : node.zero
      if (child === undefined) {
        if (node.zero !== undefined || node.one !== undefined) bits = node.length + 1
        break
      }
      const common = commonBits(key, dstAt, child.prefix)
      if (common < child.length) {
        bits = common + 1
        break
      }
      node = child
      bits = node.length
    }
    if (observer.guard?.dst !== undefined) bits = excludeLongerRoutes(node, observer.guard.dst)
    observer.seeIpv6Dst((bits + 7) & ~7)
    return node
  }

  #node(prefix: Words6, length: number): Node<P> {
    const tag = routeTag(this.#router, `${formatWords6(prefix)}/${length}`)
    return { prefix, length, tag, routes: [], parent: undefined, zero: undefined, one: undefined }
  }

  #find(prefix: Words6, length: number): Node<P> | undefined {
    let node: Node<P> | undefined = this.#root
    while (node !== undefined && node.length < length) node = childOf(node, prefix)
    const isIt = node?.length === length && commonBits(prefix, 0, node.prefix) >= length
    return isIt ? node : undefined
  }

  /** Returns the node of a prefix, creating it if necessary. */
  #place(prefix: Words6, length: number): Node<P> {
    let node = this.#root
    for (;;) {
      if (node.length === length) return node
      const child = childOf(node, prefix)
      if (child === undefined) return attach(node, this.#node(prefix, length))
      const common = Math.min(commonBits(prefix, 0, child.prefix), length, child.length)
      if (common < child.length) {
        const middle = attach(node, this.#node(maskPrefix6(prefix, common), common))
        attach(middle, child)
        node = middle
      } else node = child
    }
  }
}

/** Removes a node that has no routes and does not branch, and repeats that for its parent. */
function prune<P extends Exit>(start: Node<P>): void {
  let node = start
  while (node.routes.length === 0 && node.parent !== undefined) {
    if (node.zero !== undefined && node.one !== undefined) return
    const { parent } = node
    const child = node.zero ?? node.one
    if (child !== undefined) {
      attach(parent, child)
      return
    }
    if (parent.zero === node) parent.zero = undefined
    else parent.one = undefined
    node = parent
  }
}

function matchesSource<P extends Exit>(
  route: RouteEntry6<P>,
  key: FlowKey,
  observer: RouteObserver6,
): boolean {
  if (route.srcLength === 0) return true
  observer.seeIpv6Src(route.srcLength)
  return commonBits(key, srcAt, route.src) >= route.srcLength
}

function nearest<P extends Exit>(start: Node<P> | undefined): Node<P> | undefined {
  let node = start
  while (node !== undefined && node.routes.length === 0) node = node.parent
  return node
}

function childOf<P extends Exit>(node: Node<P>, prefix: Words6): Node<P> | undefined {
  return bitAt(prefix, node.length) ? node.one : node.zero
}

function attach<P extends Exit>(parent: Node<P>, child: Node<P>): Node<P> {
  if (bitAt(child.prefix, parent.length)) parent.one = child
  else parent.zero = child
  child.parent = parent
  return child
}

function bitAt(words: Words6, at: number): boolean {
  return (((words[at >>> 5] ?? 0) >>> (31 - (at & 31))) & 1) === 1
}
