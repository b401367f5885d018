/** Parsing of JSON request bodies in any supported encoding. A syntax error includes its line number. */
import express, { type RequestHandler } from 'express'
import { decodeText, TextError } from '../text/decode.ts'
import { parseJson } from '../text/json.ts'
import { fieldsOf } from '../values/fields.ts'
import { ApiError } from './error.ts'

/** Returns the middleware. It passes an ApiError with code `INVALID_REQUEST` or `TOO_LARGE` to the error handler. */
export function readJsonBodies(sizeMax: number): readonly RequestHandler[] {
  const read = express.raw({ type: () => true, limit: sizeMax, inflate: false })
  const tooLarge = `the request body exceeds the limit of ${sizeMax / 2 ** 20} MiB; send smaller requests`
  return [
    (request, response, next) =>
      read(request, response, (cause: unknown) =>
        next(
          fieldsOf(cause).status === 413 ? new ApiError('TOO_LARGE', tooLarge, { cause }) : cause,
        ),
      ),
    (request, _response, next) => {
      if (Buffer.isBuffer(request.body)) request.body = parse(request.body)
      next()
    },
  ]
}

function parse(body: Buffer): unknown {
  if (body.length === 0) return {}
  try {
    return parseJson(decodeText(body))
  } catch (error) {
    if (!(error instanceof TextError)) throw error
    const message = `the body is not valid JSON: ${error.message}`
    throw new ApiError('INVALID_REQUEST', message, { cause: error })
  }
}
