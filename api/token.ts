/** Bearer tokens for the TCP listener, read from a file that only root can read. */

import { createHash, timingSafeEqual } from 'node:crypto'
import { statSync } from 'node:fs'
import type { ErrorRequestHandler, RequestHandler } from 'express'
import { readSmallFile } from '../files/input.ts'
import { decodeText } from '../text/decode.ts'
import { describeNonAscii, unquote } from '../text/typing.ts'
import { errorMessage } from '../values/error.ts'
import { ApiError } from './error.ts'

/** The scope of a token. `write` includes `read`. */
export type TokenScope = 'read' | 'write'

/** The SHA-256 digest and the scope of a token. The token itself is not retained. */
export interface Token {
  readonly digest: Buffer
  readonly scope: TokenScope
}

const limits = { tokens: 1024, lengthMin: 24, lengthMax: 512 } as const

/**
 * Reads a file of `read TOKEN` and `write TOKEN` lines. Empty lines and comments are ignored.
 * @throws ApiError code `INVALID_OPTION` if the file is missing, malformed or readable by others. The message
 * never contains a token.
 */
export function readTokens(path: string): readonly Token[] {
  const mode = modeOf(path) & 0o077
  if (mode !== 0) throw invalid(path, 'the file is accessible to other users; run chmod 600 on it')
  const tokens = readText(path)
    .split(/\r\n?|\n/)
    .flatMap((line, at) => readLine(path, line.trim(), at + 1))
  if (tokens.length === 0)
    throw invalid(path, 'the file contains no token; add a line `write TOKEN`')
  if (tokens.length > limits.tokens) throw invalid(path, `more than ${limits.tokens} tokens`)
  return tokens
}

function readText(path: string): string {
  try {
    return decodeText(readSmallFile(path))
  } catch (error) {
    throw invalid(path, errorMessage(error))
  }
}

function modeOf(path: string): number {
  try {
    return statSync(path).mode
  } catch (error) {
    const reason = errorMessage(error)
    throw invalid(path, `${reason}; create the file with mode 600 and a line \`write TOKEN\``)
  }
}

function readLine(path: string, line: string, number: number): Token[] {
  if (line === '' || line.startsWith('#')) return []
  const [word = '', token, ...rest] = line.split(/\s+/)
  const scope = word.toLowerCase()
  const isComment = rest[0]?.startsWith('#') === true
  if (
    (scope !== 'read' && scope !== 'write') ||
    token === undefined ||
    (rest.length > 0 && !isComment)
  )
    throw invalid(path, `line ${number} is neither \`read TOKEN\` nor \`write TOKEN\``)
  // An HTTP header cannot carry other characters, so such a token would never match.
  const foreign = describeNonAscii(unquote(token))
  if (foreign !== undefined)
    throw invalid(
      path,
      `line ${number}: the token contains ${foreign}; use only printable ASCII characters`,
    )
  if (token.length < limits.lengthMin || token.length > limits.lengthMax)
    throw invalid(
      path,
      `line ${number}: a token must have ${limits.lengthMin} to ${limits.lengthMax} characters`,
    )
  // A quoted token is accepted with and without its quotes.
  const forms = new Set([token, unquote(token)])
  return [...forms].map((form) => ({ digest: digestOf(form), scope }))
}

/** Returns the scope of the token in an `Authorization` header, or undefined if the token is unknown. */
export function scopeOf(
  tokens: readonly Token[],
  header: string | undefined,
): TokenScope | undefined {
  const token = /^Bearer +([\x21-\x7e]+) *$/i.exec(header ?? '')?.[1]
  if (token === undefined || token.length > limits.lengthMax) return undefined
  const digest = digestOf(token)
  let scope: TokenScope | undefined
  // Every token is compared in constant time, so the timing reveals nothing.
  for (const token of tokens) {
    const isMatch = timingSafeEqual(token.digest, digest)
    if (isMatch && scope !== 'write') scope = token.scope
  }
  return scope
}

/** Returns middleware that requires a token with sufficient scope for the request (RFC 6750). */
export function requireToken(tokens: () => readonly Token[]): RequestHandler {
  return (request, response, next) => {
    const scope = scopeOf(tokens(), request.headers.authorization)
    if (scope === undefined) {
      response.set('WWW-Authenticate', 'Bearer realm="midonet"')
      const what =
        request.headers.authorization === undefined ? 'a token is required' : 'invalid token'
      throw new ApiError('UNAUTHORIZED', `${what}; send the header Authorization: Bearer TOKEN`)
    }
    // Traces, plans, previews and dry runs use POST but change nothing and send no packets.
    const isRead =
      ['GET', 'HEAD'].includes(request.method) ||
      /^\/(trace|path|policy\/plan|console\/(preview|policies)|v1\/transaction\/check)$/.test(
        request.path,
      )
    if (scope === 'read' && !isRead)
      throw new ApiError('FORBIDDEN', 'this token is read-only; use a write token')
    response.locals.scope = scope
    next()
  }
}

/** Sends the errors of `requireToken` as 401 and 403 responses. */
export const sendAuthError: ErrorRequestHandler = (error, _, response, next) => {
  if (response.headersSent || !(error instanceof ApiError)) return next(error)
  const status = error.code === 'UNAUTHORIZED' ? 401 : 403
  response.status(status).json({ code: error.code, message: error.message })
}

/** Returns the SHA-256 digest of a token. */
export function digestOf(token: string): Buffer {
  return createHash('sha256').update(token).digest()
}

function invalid(path: string, problem: string): ApiError {
  return new ApiError('INVALID_OPTION', `tokens ${path}: ${problem}`)
}
