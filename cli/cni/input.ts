/** The input of a CNI command: environment variables, and the network configuration on standard input. */
import { decodeText, TextError } from '../../text/decode.ts'
import { parseJson } from '../../text/json.ts'
import { withTimeout } from '../../values/error.ts'
import { CniCommandError, codes } from './error.ts'
import { isAtLeast, isRecord, isVersion, newest, type Version } from './result.ts'

/** The size limit of the configuration, and the time limit for reading it. */
export const limits = { inputSizeMax: 4 * 1024 * 1024, inputMs: 10_000 } as const

/** The values of CNI_COMMAND. */
export const commands = ['ADD', 'DEL', 'CHECK', 'GC', 'STATUS', 'VERSION'] as const
/** A value of CNI_COMMAND. */
export type Command = (typeof commands)[number]
/** The environment variables of the plugin. */
export type Environment = Readonly<Record<string, string | undefined>>

/** A network configuration whose version and name have been validated. */
export interface Config {
  readonly version: Version
  readonly name: string
  readonly values: Readonly<Record<string, unknown>>
}

/** The environment variables that each command requires. */
const needs: Readonly<Record<Exclude<Command, 'VERSION'>, readonly string[]>> = {
  ADD: ['CNI_CONTAINERID', 'CNI_NETNS', 'CNI_IFNAME'],
  DEL: ['CNI_CONTAINERID', 'CNI_IFNAME'],
  CHECK: ['CNI_CONTAINERID', 'CNI_NETNS', 'CNI_IFNAME'],
  GC: [],
  STATUS: [],
}
const since: Partial<Record<Command, Version>> = { CHECK: '0.4.0', GC: '1.1.0', STATUS: '1.1.0' }

const forms: Readonly<Record<string, RegExp>> = {
  CNI_CONTAINERID: /^[0-9A-Za-z][0-9A-Za-z_.-]{0,254}$/,
  CNI_IFNAME: /^(?!\.{1,2}$)[^\s/:]{1,15}$/,
  CNI_NETNS: /^.{1,4096}$/s,
}

/** Returns the command in CNI_COMMAND. @throws CniCommandError `invalidEnvironment` */
export function readCommand({ CNI_COMMAND: text }: Environment): Command {
  const command = commands.find((command) => command === text)
  if (command !== undefined) return command
  const what = text ? `is ${text.slice(0, 40)}` : 'is not set'
  const hint = `it must be one of ${commands.join(', ')}`
  throw new CniCommandError(codes.invalidEnvironment, `CNI_COMMAND ${what}; ${hint}`)
}

/** Validates the variables that a command requires. @throws CniCommandError `invalidEnvironment` */
export function checkEnvironment(command: Exclude<Command, 'VERSION'>, env: Environment): void {
  const missing = needs[command].filter((name) => !env[name])
  if (missing.length > 0) {
    const are = missing.length === 1 ? 'is' : 'are'
    throw new CniCommandError(
      codes.invalidEnvironment,
      `${missing.join(', ')} ${are} not set; ${command} requires ${needs[command].join(', ')}`,
    )
  }
  const wrong = needs[command].filter((name) => !forms[name]?.test(env[name] ?? ''))
  if (wrong.length > 0)
    throw new CniCommandError(codes.invalidEnvironment, `invalid value of ${wrong.join(', ')}`)
}

/** Reads standard input to its end. @throws CniCommandError `io` */
export async function readInput(input: AsyncIterable<Buffer | string>): Promise<string> {
  const parts: Buffer[] = []
  let size = 0
  const timedOut = () =>
    new CniCommandError(codes.io, 'timed out reading the network configuration from standard input')
  const all = async () => {
    for await (const part of input) {
      size += part.length
      if (size > limits.inputSizeMax)
        throw new CniCommandError(codes.io, 'the network configuration exceeds 4 MiB')
      parts.push(Buffer.from(part))
    }
    return decodeText(Buffer.concat(parts))
  }
  try {
    return await withTimeout(limits.inputMs, all(), timedOut)
  } catch (error) {
    if (error instanceof CniCommandError) throw error
    throw new CniCommandError(codes.io, `standard input: ${error}`, { cause: error })
  }
}

/** Returns the configuration's version. A missing version means 0.1.0. */
export function versionOf(values: Readonly<Record<string, unknown>>): unknown {
  return values.cniVersion === undefined || values.cniVersion === '' ? '0.1.0' : values.cniVersion
}

/** Parses the configuration text. @throws CniCommandError `undecodable` */
export function parseInput(text: string): Readonly<Record<string, unknown>> {
  let value: unknown
  try {
    value = parseJson(text)
  } catch (error) {
    const what = 'the network configuration on standard input is not valid JSON'
    const where = error instanceof TextError ? `: ${error.message}` : ''
    throw new CniCommandError(codes.undecodable, `${what}${where}`, { cause: error })
  }
  if (isRecord(value)) return value
  throw new CniCommandError(codes.undecodable, 'the network configuration is not a JSON object')
}

/** Validates the version and the name. @throws CniCommandError `incompatibleVersion`, `invalidConfig` */
export function readConfig(command: Command, values: Config['values']): Config {
  const version = versionOf(values)
  if (!isVersion(version)) {
    const what = `cniVersion ${JSON.stringify(version).slice(0, 40)} is not supported`
    throw new CniCommandError(codes.incompatibleVersion, `${what}; use ${newest} or older`)
  }
  const first = since[command]
  if (first !== undefined && !isAtLeast(version, first)) {
    const what = `cniVersion ${version} does not support ${command}`
    throw new CniCommandError(codes.incompatibleVersion, `${what}; use ${first} or later`)
  }
  const { name } = values
  if (typeof name === 'string' && /^[0-9A-Za-z][0-9A-Za-z_.-]{0,254}$/.test(name))
    return { version, name, values }
  const want = 'letters, digits or _ . -, starting with a letter or digit'
  throw new CniCommandError(codes.invalidConfig, `name: must be 1 to 255 ${want}`)
}
