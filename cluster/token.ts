/**
 * Join tokens: `mn1_ADDRESSES_FINGERPRINT_ID_SECRET`. The fingerprint authenticates the cluster to the joining
 * host, and the secret authenticates the host. The cluster stores only a hash of the secret.
 */
import { randomBytes } from 'node:crypto'
import { isIP } from 'node:net'
import { ApiError } from '../api/error.ts'
import { unquote, withoutInvisible } from '../text/typing.ts'

/** The parts of a token. */
export interface Token {
  /** The addresses of the voters. */
  readonly addresses: readonly string[]
  readonly fingerprint: string
  /** The public part, by which a token is listed and revoked. */
  readonly id: string
  readonly secret: string
}

const form = /^mn1_([0-9a-f:.+]+)_([0-9a-f]{32})_([0-9a-f]{6})_([0-9a-f]{32})$/

/** Generates a token. */
export function newToken(addresses: readonly string[], fingerprint: string): Token {
  const id = randomBytes(3).toString('hex')
  const secret = randomBytes(16).toString('hex')
  return { addresses, fingerprint, id, secret }
}

/** Formats a token as one word that needs no quotes in a shell. */
export function formatToken({ addresses, fingerprint, id, secret }: Token): string {
  return ['mn1', addresses.join('+'), fingerprint, id, secret].join('_')
}

/** Parses a token, which a terminal may have wrapped. @throws ApiError without the text */
export function parseToken(text: string): Token {
  const word = unquote(withoutInvisible(text).trim()).replaceAll(/\s/g, '')
  const [, list, fingerprint = '', id = '', secret = ''] = form.exec(word.toLowerCase()) ?? []
  const addresses = list?.split('+') ?? []
  if (addresses.length > 0 && addresses.length <= 16 && addresses.every(isIP))
    return { addresses, fingerprint, id, secret }
  const problem = word.startsWith('mn1_') ? 'is incomplete or damaged' : 'does not start with mn1_'
  throw new ApiError(
    'INVALID_REQUEST',
    `the token ${problem}; copy the whole line that midonet cluster token prints on a host of the cluster`,
  )
}
