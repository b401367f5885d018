/**
 * A router's IPv4 routes in a path-compressed binary trie keyed by destination.
 *
 * Selection: the longest destination prefix with a route whose source prefix matches wins. Among its routes
 * the lowest weight wins, and the packet's hash breaks ties.
 *
 * Masks: as in Open vSwitch, a lookup matches the destination up to the first bit that rules out longer
 * prefixes. All addresses with those bits take the same path through the trie. The length is rounded up to
 * whole octets, because fewer masks make the datapath faster.
 *
 * Tags: a lookup records the tag of every prefix whose routes it examined. A new prefix affects only lookups
 * that examined its nearest ancestor with routes, or that found no route. Only that one tag is invalidated.
 */
import { formatCidr, prefixMask } from '../../packet/address.ts'
import type { GuardBuilder } from './guard.ts'
import { byWeight, chooseRoute, type Exit, isRemote, nowhere } from './route-choice.ts'
import { excludeLongerRoutes } from './route-guard.ts'
import { routeTag, type Tag } from './tag.ts'

/** A compiled IPv4 route. */
export interface RouteEntry<P extends Exit> {
  readonly id: string
  readonly dst: number
  readonly dstLength: number
  readonly src: number
  readonly srcLength: number
  readonly weight: number
  readonly action: 'port' | 'blackhole' | 'reject' | 'local'
  readonly port: P | undefined
  /** The next hop, or undefined if the destination is on the link. */
  readonly gateway: number | undefined
}

/** The receiver of a lookup's mask bits and tags, usually a simulation. */
export interface RouteObserver {
  seeIpSrc(bits: number): void
  seeIpDst(bits: number): void
  tag(tag: Tag): void
  readonly guard?: Pick<GuardBuilder, 'dst'> | undefined
  /** Returns a hash that is equal for all packets of a connection. */
  hash(): number
}

interface Node<P extends Exit> {
  readonly prefix: number
  readonly length: number
  readonly tag: Tag
  /** Sorted by weight and then by id. */
  routes: readonly RouteEntry<P>[]
  parent: Node<P> | undefined
  zero: Node<P> | undefined
  one: Node<P> | undefined
}

/** An IPv4 routing table. */
export class RouteTable<P extends Exit> {
  readonly #router: string
  readonly #root: Node<P>
  readonly #noneTag: Tag
  #size = 0

  constructor(router: string) {
    this.#router = router
    this.#noneTag = routeTag(router, 'none')
    this.#root = this.#node(0, 0)
  }

  get size(): number {
    return this.#size
  }

  /**
   * Returns the route for a packet, if any. Among routes of equal weight, one through a port in `via` is
   * preferred.
   */
  lookup(
    src: number,
    dst: number,
    observer: RouteObserver,
    via: readonly string[] = nowhere,
  ): RouteEntry<P> | undefined {
    let node: Node<P> | undefined = this.#descend(dst, observer)
    for (; node !== undefined; node = node.parent) {
      if (node.routes.length === 0) continue
      observer.tag(node.tag)
      const route = chooseRoute(
        node.routes,
        (route) => matchesSource(route, src, observer),
        observer,
        via,
      )
      if (route !== undefined) return route
    }
    observer.tag(this.#noneTag)
    return undefined
  }

  /** Returns the best route through one port, ignoring all other routes. */
  lookupBy(port: P, src: number, dst: number, observer: RouteObserver): RouteEntry<P> | undefined {
    let node: Node<P> | undefined = this.#descend(dst, observer)
    for (; node !== undefined; node = node.parent) {
      if (node.routes.length === 0) continue
      observer.tag(node.tag)
      for (const route of node.routes)
        if (route.port === port && matchesSource(route, src, observer)) return route
    }
    observer.tag(this.#noneTag)
    return undefined
  }

  /**
   * Returns a route through a local port that overrides the route `local` to one of the router's addresses,
   * if there is one. The tag from the lookup of `local` also covers this result.
   */
  beyond(local: RouteEntry<P>, src: number, observer: RouteObserver): RouteEntry<P> | undefined {
    const node = this.#find(local.dst, local.dstLength)
    return node?.routes.find(
      (route) => route.action === 'port' && !isRemote(route) && matchesSource(route, src, observer),
    )
  }

  /** Adds a route. Returns the tag of the lookups that it may affect. */
  add(route: RouteEntry<P>): Tag {
    const node = this.#place(route.dst, route.dstLength)
    const known = node.routes.length > 0 ? node : nearest(node.parent)
    node.routes = [...node.routes, route].sort(byWeight)
    this.#size++
    return known?.tag ?? this.#noneTag
  }

  /** Removes a route. Returns the tag of the lookups that it may affect. */
  remove(route: RouteEntry<P>): Tag | undefined {
    const node = this.#find(route.dst, route.dstLength)
    if (node === undefined) return undefined
    const left = node.routes.filter(({ id }) => id !== route.id)
    this.#size -= node.routes.length - left.length
    node.routes = left
    this.#prune(node)
    return node.tag
  }

  #descend(dst: number, observer: RouteObserver): Node<P> {
    let node = this.#root
    let bits = 0
    while (node.length < 32) {
      const child = (dst >>> (31 - node.length)) & 1 ? node.one : node.zero
      if (child === undefined) {
        if (node.zero !== undefined || node.one !== undefined) bits = node.length + 1
        break
      }
      const difference = (dst ^ child.prefix) & prefixMask(child.length)
      if (difference !== 0) {
        bits = Math.clz32(difference) + 1
        break
      }
      node = child
      bits = node.length
    }
    if (observer.guard?.dst !== undefined) bits = excludeLongerRoutes(node, observer.guard.dst)
    observer.seeIpDst((bits + 7) & ~7)
    return node
  }

  #node(prefix: number, length: number): Node<P> {
    const text = formatCidr({ address: prefix, prefixLength: length })
    const tag = routeTag(this.#router, text)
    return { prefix, length, tag, routes: [], parent: undefined, zero: undefined, one: undefined }
  }

  #find(prefix: number, length: number): Node<P> | undefined {
    let node: Node<P> | undefined = this.#root
    while (node !== undefined && node.length < length) node = childOf(node, prefix)
    return node?.length === length && node.prefix === prefix ? node : undefined
  }

  /** Returns the node of a prefix, creating it if necessary. */
  #place(prefix: number, length: number): Node<P> {
    let node = this.#root
    for (;;) {
      if (node.length === length) return node
      const child = childOf(node, prefix)
      if (child === undefined) return attach(node, this.#node(prefix, length))
      const common = Math.min(Math.clz32(prefix ^ child.prefix), length, child.length)
      if (common < child.length) {
        const shared = (prefix & prefixMask(common)) >>> 0
        const middle = attach(node, this.#node(shared, common))
        attach(middle, child)
        node = middle
      } else node = child
    }
  }

  /** Removes a node that has no routes and does not branch, and repeats that for its parent. */
  #prune(start: Node<P>): void {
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
}

function matchesSource<P extends Exit>(
  route: RouteEntry<P>,
  src: number,
  observer: RouteObserver,
): boolean {
  if (route.srcLength === 0) return true
  observer.seeIpSrc(route.srcLength)
  return ((src ^ route.src) & prefixMask(route.srcLength)) === 0
}

function nearest<P extends Exit>(start: Node<P> | undefined): Node<P> | undefined {
  let node = start
  while (node !== undefined && node.routes.length === 0) node = node.parent
  return node
}

function childOf<P extends Exit>(node: Node<P>, prefix: number): Node<P> | undefined {
  return (prefix >>> (31 - node.length)) & 1 ? node.one : node.zero
}

function attach<P extends Exit>(parent: Node<P>, child: Node<P>): Node<P> {
  if ((child.prefix >>> (31 - parent.length)) & 1) parent.one = child
  else parent.zero = child
  child.parent = parent
  return child
}
