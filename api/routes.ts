/** The parts from which each feature builds its routes. */

import type { Express, Response } from 'express'
import { orAfter } from '../runtime/wait.ts'
import { reportedElsewhere } from '../values/error.ts'
import { within } from './error.ts'
import { readJsonBodies } from './json-body.ts'

/** The size limits of requests and the time limit of a response. */
export const limits = {
  bodySizeMax: 1024 * 1024,
  /** Neutron sends the ids of all its objects in one request. */
  neutronSizeMax: 32 * 1024 * 1024,
  backupSizeMax: 64 * 1024 * 1024,
  responseMs: 14_000,
} as const

/** Adds routes to the API. Each route that has a body names its parser, because the limits differ. */
export type Routes = (app: Express) => void

/** The parser of an ordinary request. */
export const jsonBody = readJsonBodies(limits.bodySizeMax)

/** Waits for the result of a request. @throws ApiError code `TIMEOUT` */
export function inTime<T>(work: Promise<T>, ms: number = limits.responseMs): Promise<T> {
  return within(ms, 'the agent did not respond in time; check its log', work)
}

/** Sends the result of `work` as JSON. */
export async function respond(
  response: Response,
  work: Promise<unknown>,
  ms?: number,
): Promise<void> {
  response.json(await inTime(work, ms))
}

/** Waits until a committed change is applied. A slow or failed datapath is a problem, and not an error. */
export async function afterCommit(applied: Promise<void> | undefined, ms: number): Promise<void> {
  if (applied !== undefined) await orAfter(ms, applied.catch(reportedElsewhere), undefined)
}
