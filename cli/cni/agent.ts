/** The CNI plugin's requests to the local agent. */

import { fstatSync, openSync } from 'node:fs'
import { errorMessage } from '../../values/error.ts'
import { requestJson } from '../json-request.ts'
import { CniCommandError, codes } from './error.ts'
import type { Config, Environment } from './input.ts'
import { isRecord } from './result.ts'

/** The time limit of the agent's response. */
export const limits = { responseMs: 45_000 } as const

/**
 * Sends a CNI call to the agent and returns its response.
 * @throws CniCommandError with the agent's code and message, or with code `unreachable` if the request fails
 */
export async function callAgent(
  body: object,
  { values }: Config,
  env: Environment,
  unreachable: number = codes.tryAgain,
): Promise<Readonly<Record<string, unknown>>> {
  const given = values.agentSocket
  const socketPath =
    typeof given === 'string' ? given : `${env.MIDONET_RUN_DIR || '/run/midonet'}/agent.sock`
  let response: unknown
  try {
    const request = { socketPath, path: '/cni', body, timeoutMs: limits.responseMs }
    response = (await requestJson(request)).value
  } catch (error) {
    const reason = errorMessage(error)
    const what = `cannot connect to the midonet agent at ${socketPath}: ${reason}; start the agent`
    throw new CniCommandError(unreachable, what, { cause: error })
  }
  if (!isRecord(response))
    throw new CniCommandError(unreachable, "the agent's response is not a JSON object")
  const { error, message } = response
  if (isRecord(error) && typeof error.code === 'number')
    throw new CniCommandError(error.code, String(error.msg))
  if (typeof message === 'string') throw new CniCommandError(unreachable, message)
  return response
}

/**
 * Opens the container's network namespace and returns a reference to it. The agent may be in another mount
 * namespace, where the path is not visible, but it can open this process's file descriptors.
 * @throws CniCommandError `unknownContainer`
 */
export function openNetns(path: string): object {
  try {
    // O_NONBLOCK prevents a hang if the path is a FIFO.
    const fd = openSync(path, 0o4000)
    const { dev, ino } = fstatSync(fd)
    return { path, pid: process.pid, fd, device: dev, inode: ino }
  } catch (error) {
    const reason = errorMessage(error)
    throw new CniCommandError(codes.unknownContainer, `CNI_NETNS: ${reason}`, { cause: error })
  }
}
