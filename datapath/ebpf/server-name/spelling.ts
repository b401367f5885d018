/**
 * What the programs and the agent share about the characters of a name: their lower case, and the digest.
 *
 * A connection has no room for its name, so it keeps a digest. That decides only whether it continues when an exact
 * name replaces its wildcard. The digest is a polynomial at a secret point, so a client cannot choose a collision.
 */
import { randomInt } from 'node:crypto'
import type { Arena } from '../../linux/syscall.ts'
import { table } from '../layout.ts'

/** The largest prime that fits into an instruction. */
export const digestModulus = 2 ** 31 - 1

/** Writes `table.nameCharacters`, and `table.digestPoint` unless a previous agent has chosen it. */
export function writeSpelling({ bytes, view }: Arena): void {
  for (let code = 0; code < 128; code++) {
    const character = String.fromCharCode(code).toLowerCase()
    bytes[table.nameCharacters + code] = /[0-9a-z_.-]/.test(character) ? character.charCodeAt(0) : 0
  }
  if (view.getUint32(table.digestPoint, true) === 0)
    view.setUint32(table.digestPoint, randomInt(2, digestModulus), true)
}

/** Returns the digest of a name in lower case. */
export function digestOf({ view }: Arena, name: string): number {
  const point = BigInt(view.getUint32(table.digestPoint, true))
  const step = (digest: bigint, code: number) =>
    (digest * point + BigInt(code)) % BigInt(digestModulus)
  return Number(Buffer.from(name).reduceRight(step, 0n))
}
