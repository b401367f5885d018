/**
 * A cache of canonical masks. Most flows have one of a few shapes, a combination of packet type and mask. The
 * kernel's mask and its encoded attribute are computed once per shape.
 */

import { equalKeys, type FlowKey, fragLater, word } from '../../packet/flow-key.ts'
import { etherType, ipHeaderWord, tunnelId, tunnelSrc, vlanTci } from '../../packet/key-fields.ts'
import { isRecirculatedKey, writeKey } from './key.ts'
import { canonize, createMatch, type KernelMatch, type Need } from './match.ts'
import { Output } from './output.ts'
import { type PlainLayers, plainLayers } from './plain-key.ts'
import { flowAttr, tagPresent } from './protocol.ts'

/** The size of the cache. */
export const limits = {
  /** The cache is cleared when it exceeds this size. */
  shapes: 256,
} as const

/** How a kind of flow is matched. */
export interface Shape {
  /** The canonical mask. All flows of the shape share it, so it must not change. */
  readonly mask: FlowKey
  /** The encoded mask attribute, or undefined if it depends on other parts of the key. */
  readonly maskWords: Uint32Array | undefined
  /** The layers that `writePlainKey` must write. */
  readonly layers: PlainLayers
}

interface Kept extends Shape {
  /** The cache key: the requested mask and the result of `kindOf`. */
  readonly requested: FlowKey
  readonly kind: number
}

/** The shapes seen so far, with a shortcut for the most recent. */
export class Shapes {
  readonly #kept: Kept[] = []
  #last: Kept | undefined
  readonly #match = createMatch()
  readonly #out = new Output(4096)

  /** Returns the shape of a flow. Masks are cached by identity, so they must not change. */
  of(key: FlowKey, requested: FlowKey, needs: Need): Shape {
    const kind = kindOf(key, needs)
    const last = this.#last
    if (last !== undefined && last.requested === requested && last.kind === kind) return last
    for (const shape of this.#kept)
      if (shape.requested === requested && shape.kind === kind) {
        this.#last = shape
        return shape
      }
    return this.#make(key, requested, needs, kind)
  }

  #make(key: FlowKey, requested: FlowKey, needs: Need, kind: number): Shape {
    const match = this.#match
    canonize(key, requested, needs, match)
    const mask =
      this.#kept.find((shape) => equalKeys(shape.mask, match.mask))?.mask ?? match.mask.slice()
    const layers = plainLayers(match.key, mask)
    const maskWords = isTunneled(key) || isRecirculatedKey(key) ? undefined : this.#write(match)
    const added: Kept = { requested, kind, mask, maskWords, layers }
    if (this.#kept.length >= limits.shapes) this.#kept.length = 0
    this.#kept.push(added)
    this.#last = added
    return added
  }

  /** @throws DatapathError as `writeKey` does */
  #write(match: KernelMatch): Uint32Array {
    const out = this.#out
    out.clear()
    const start = out.nest(flowAttr.mask)
    writeKey(out, match, true)
    out.close(start)
    return out.arena.words.slice(0, out.size >>> 2)
  }
}

function isTunneled(key: FlowKey): boolean {
  return (tunnelId(key) | tunnelSrc(key)) !== 0
}

/** Packs the parts of a key that determine its canonical mask and its encoding. */
function kindOf(key: FlowKey, needs: Need): number {
  const above = word(key, ipHeaderWord)
  const flags =
    (vlanTci(key) & tagPresent ? 1 : 0) |
    (above >>> 24 === fragLater ? 2 : 0) |
    (isRecirculatedKey(key) ? 4 : 0) |
    (isTunneled(key) ? 8 : 0)
  return (etherType(key) & 0xffff) | ((above & 0xff) << 16) | (flags << 24) | (needs << 28)
}
