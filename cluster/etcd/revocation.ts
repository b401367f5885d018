/**
 * etcd's list of revoked certificates (RFC 5280, section 5.1). It is in DER format, the only one that release 3.6
 * reads. etcd verifies neither its signature nor its dates, so each member signs its own list with the host's key.
 */
import { sign } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { writeAtomic } from '../../files/file.ts'
import type { ClusterFiles } from '../membership.ts'

const tags = {
  integer: 0x02,
  bits: 0x03,
  identifier: 0x06,
  text: 0x0c,
  time: 0x17,
  sequence: 0x30,
  set: 0x31,
} as const

const hex = (digits: string) => Buffer.from(digits, 'hex')
const ecdsaWithSha256 = element('sequence', [element('identifier', [hex('2a8648ce3d040302')])])
const commonName = element('identifier', [hex('550403')])
/** A fixed time makes the signed part depend only on the serial numbers. */
const time = element('time', [Buffer.from('250101000000Z')])

/** Writes the list, unless the file already has these serial numbers. A changed file makes etcd restart. */
export function saveRevocationList(
  { revoked, key }: Pick<ClusterFiles, 'revoked' | 'key'>,
  serials: readonly string[],
): void {
  const content = signedPartOf(serials)
  if (existsSync(revoked) && readFileSync(revoked).includes(content)) return
  const signature = element('bits', [hex('00'), sign('sha256', content, readFileSync(key))])
  const list = element('sequence', [content, ecdsaWithSha256, signature])
  writeAtomic(revoked, list, { mode: 0o600, flush: true })
}

function signedPartOf(serials: readonly string[]): Buffer {
  const name = element('sequence', [commonName, element('text', [Buffer.from('MidoNet host')])])
  const entries = serials.toSorted().map((serial) => element('sequence', [integerOf(serial), time]))
  return element('sequence', [
    // This value means version 2.
    integerOf('01'),
    ecdsaWithSha256,
    element('sequence', [element('set', [name])]),
    time,
    ...(entries.length === 0 ? [] : [element('sequence', entries)]),
  ])
}

/** One integer that is not in its shortest form would make etcd reject every connection. */
function integerOf(digits: string): Buffer {
  return element('integer', [hex(digits.replace(/^(00)+(?=..)/, '').replace(/^[89a-f]/, '00$&'))])
}

function element(tag: keyof typeof tags, parts: readonly Uint8Array[]): Buffer {
  const content = Buffer.concat(parts)
  const digits = content.length.toString(16)
  const size = hex(digits.length % 2 === 0 ? digits : `0${digits}`)
  const prefix = content.length < 0x80 ? [] : [0x80 + size.length]
  return Buffer.concat([Buffer.from([tags[tag], ...prefix]), size, content])
}
