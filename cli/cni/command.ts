/**
 * The commands of the CNI specification 1.1. The agent performs each command. If the configuration names
 * another IPAM plugin, that plugin allocates the addresses. The result or the error is printed as one JSON
 * object.
 */

import type { Writable } from 'node:stream'
import { errorMessage } from '../../values/error.ts'
import { callAgent, openNetns } from './agent.ts'
import { CniCommandError, codes } from './error.ts'
import {
  type Command,
  type Config,
  checkEnvironment,
  type Environment,
  parseInput,
  readCommand,
  readConfig,
  readInput,
  versionOf,
} from './input.ts'
import { ipamOf, runIpam } from './ipam.ts'
import {
  isRecord,
  isVersion,
  newest,
  type Result,
  readResult,
  versions,
  writeResult,
} from './result.ts'

/** Runs one CNI command and returns the exit status. */
export async function runCni(
  env: Environment,
  input: AsyncIterable<Buffer | string>,
  output: Writable,
): Promise<number> {
  const seen: { version: unknown } = { version: newest }
  let reply: object | undefined
  let status = 0
  try {
    const command = readCommand(env)
    const text = await readInput(input)
    reply = command === 'VERSION' ? listVersions(text) : await call(command, text, env, seen)
  } catch (error) {
    const code = error instanceof CniCommandError ? error.number : 199
    const msg = errorMessage(error)
    reply = { cniVersion: seen.version, code, msg }
    status = 1
  }
  if (reply !== undefined)
    await new Promise((resolve) => output.write(`${JSON.stringify(reply)}\n`, resolve))
  return status
}

/** Handles VERSION, for which a runtime may omit the configuration. */
function listVersions(text: string): object {
  const values = text.trim() === '' ? {} : parseInput(text)
  const { cniVersion = newest } = values
  return { cniVersion, supportedVersions: versions }
}

async function call(
  command: Exclude<Command, 'VERSION'>,
  text: string,
  env: Environment,
  seen: { version: unknown },
): Promise<object | undefined> {
  const values = parseInput(text)
  const version = versionOf(values)
  if (isVersion(version)) seen.version = version
  const config = readConfig(command, values)
  checkEnvironment(command, env)
  const work: Work = { config, env, ipam: ipamOf(config), request: requestOf(command, config, env) }
  switch (command) {
    case 'ADD':
      return writeResult(await add(work), config.version)
    case 'DEL':
      await send(work)
      if (work.ipam !== undefined) await runIpam(work.ipam, 'DEL', config, env)
      return undefined
    case 'CHECK':
      await check(work)
      return undefined
    case 'GC':
      await collect(work)
      return undefined
    case 'STATUS':
      await send(work, {}, codes.unavailable)
      if (work.ipam !== undefined) await runStatus(work.ipam, work)
      return undefined
  }
}

interface Work {
  readonly config: Config
  readonly env: Environment
  /** The external IPAM plugin, if the configuration names one. */
  readonly ipam: string | undefined
  readonly request: object
}

function requestOf(command: Command, config: Config, env: Environment): object {
  const { prevResult: _, ...values } = config.values
  const { CNI_CONTAINERID: container, CNI_IFNAME: ifname, CNI_ARGS: args, CNI_NETNS: netns } = env
  const isOfContainer = command !== 'GC' && command !== 'STATUS'
  const isInside = command === 'ADD' || command === 'CHECK'
  return {
    command,
    network: config.name,
    config: values,
    ...(isOfContainer && { container, ifname, args }),
    ...(isInside && { netns: openNetns(netns ?? '') }),
  }
}

function send({ request, config, env }: Work, more: object = {}, unreachable?: number) {
  return callAgent({ ...request, ...more }, config, env, unreachable)
}

async function add(work: Work): Promise<Result> {
  const { config, env, ipam } = work
  try {
    const given = ipam === undefined ? undefined : await runIpam(ipam, 'ADD', config, env)
    const addresses = given && { ipam: { ips: given.ips, routes: given.routes } }
    const result = readResult((await send(work, addresses)).result)
    if (result === undefined)
      throw new CniCommandError(codes.undecodable, "the agent's response contains no CNI result")
    const { dns } = config.values
    // The agent returns only the name server of a policy, so the search domains and options remain.
    return { ...result, dns: { ...(isRecord(dns) ? dns : given?.dns), ...result.dns } }
  } catch (error) {
    // Release the address, which the IPAM plugin may have allocated even if it then failed. The original
    // error is the one to report.
    if (ipam !== undefined) await runIpam(ipam, 'DEL', config, env).catch(() => undefined)
    throw error
  }
}

async function check(work: Work): Promise<void> {
  const { config, env, ipam } = work
  const previous = readResult(config.values.prevResult)
  if (previous === undefined)
    throw new CniCommandError(
      codes.invalidConfig,
      'prevResult is missing; CHECK requires the result of ADD',
    )
  await send(work, { previous })
  if (ipam !== undefined) await runIpam(ipam, 'CHECK', config, env)
}

async function collect(work: Work): Promise<void> {
  const { config, env, ipam } = work
  // Runtimes written in Go send null for an empty list, or omit the key.
  const attachments = config.values['cni.dev/valid-attachments'] ?? []
  if (!Array.isArray(attachments))
    throw new CniCommandError(codes.invalidConfig, 'cni.dev/valid-attachments: must be a list')
  const { removed } = await send(work, { attachments })
  if (ipam === undefined) return
  // An IPAM plugin without GC support either fails or silently does nothing, so DEL follows in any case.
  await runIpam(ipam, 'GC', config, env).catch(() => undefined)
  const failures: unknown[] = []
  for (const attachment of Array.isArray(removed) ? removed.filter(isRecord) : []) {
    const variables = {
      CNI_CONTAINERID: String(attachment.container),
      CNI_IFNAME: String(attachment.ifname),
      CNI_NETNS: String(attachment.netns),
    }
    const given = { ...env, ...variables }
    await runIpam(ipam, 'DEL', config, given).catch((error) => failures.push(error))
  }
  if (failures.length > 0) throw failures[0]
}

/** Runs STATUS on the IPAM plugin. Errors from a plugin that predates STATUS are ignored. */
async function runStatus(ipam: string, { config, env }: Work): Promise<void> {
  try {
    await runIpam(ipam, 'STATUS', config, env)
  } catch (error) {
    const isOld = error instanceof CniCommandError && ![50, 51].includes(error.number)
    if (!isOld) throw error
  }
}
