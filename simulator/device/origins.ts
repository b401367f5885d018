/**
 * The numbers by which a member's host remembers where a balanced connection has entered. They identify hosts and not
 * tunnels, so a connection survives a change of address or encryption.
 */
import { isDeepStrictEqual } from 'node:util'
import { directOrigin } from '../../packet/ct.ts'
import { originTag, type Tag } from '../table/tag.ts'
import { hashText } from '../table/text-hash.ts'
import type { TunnelPath } from './remote.ts'

/** The origin of the connections that have entered on this host. */
export const ownOrigin = directOrigin + 1

/** Returns the origin of another host. */
export function originOfHost(host: string): number {
  return Math.max(ownOrigin + 1, hashText(host))
}

/** The tunnels to other hosts by origin. */
export class Origins {
  paths: ReadonlyMap<number, TunnelPath> = new Map()

  /** Replaces the tunnels, and pushes the tags of those that have changed. */
  update(paths: Iterable<TunnelPath>, tags: Tag[]): void {
    const before = this.paths
    this.paths = new Map([...paths].map((path) => [originOfHost(path.host), path]))
    for (const origin of new Set([...before.keys(), ...this.paths.keys()]))
      if (!isDeepStrictEqual(before.get(origin), this.paths.get(origin)))
        tags.push(originTag(origin), originTag(0))
  }
}
