/** Delegation to an external IPAM plugin, which is found in CNI_PATH and run as the CNI specification describes. */
import { spawn } from 'node:child_process'
import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'
import { CniCommandError, codes } from './error.ts'
import type { Command, Config, Environment } from './input.ts'
import { isAtLeast, isRecord, isVersion, type Result, readResult, versions } from './result.ts'

/** The time and output limits of the IPAM plugin. */
export const limits = { runMs: 30_000, outputSizeMax: 4 * 1024 * 1024 } as const

/** Returns the name of the external IPAM plugin, or undefined if MidoNet allocates the addresses. */
export function ipamOf({ values }: Config): string | undefined {
  const { ipam } = values
  if (ipam === undefined || ipam === null) return undefined
  if (!isRecord(ipam)) throw new CniCommandError(codes.invalidConfig, 'ipam: must be an object')
  const { type = '' } = ipam
  if (type === '' || type === 'midonet') return undefined
  if (typeof type === 'string' && /^[0-9A-Za-z][0-9A-Za-z_.-]{0,63}$/.test(type)) return type
  throw new CniCommandError(codes.invalidConfig, 'ipam.type: must be the name of a plugin')
}

/** Runs a command on the IPAM plugin. @throws CniCommandError with the plugin's code and message */
export async function runIpam(
  type: string,
  command: Command,
  config: Config,
  env: Environment,
): Promise<Result> {
  const file = findPlugin(type, env)
  const run = (values: Config['values']) => start(file, { ...env, CNI_COMMAND: command }, values)
  let output = await run(config.values)
  // If the plugin is older than the configuration, retry with the newest version that the plugin supports.
  if (output.status !== 0 && output.value?.code === codes.incompatibleVersion) {
    const cniVersion = await newestOf(file, env, config)
    if (cniVersion !== undefined) output = await run({ ...config.values, cniVersion })
  }
  if (output.status !== 0) throw pluginError(type, output)
  if (command !== 'ADD') return { interfaces: [], ips: [], routes: [] }
  const result = readResult(output.value)
  if (result !== undefined && result.ips.length > 0) return result
  throw new CniCommandError(codes.invalidConfig, `IPAM plugin ${type} returned no address`)
}

function findPlugin(type: string, { CNI_PATH: path = '' }: Environment): string {
  for (const folder of path.split(delimiter).filter((folder) => folder !== '')) {
    const file = join(folder, type)
    try {
      accessSync(file, constants.X_OK)
      return file
    } catch {
      // Try the next directory.
    }
  }
  const where = path === '' ? 'CNI_PATH is not set' : `CNI_PATH is ${path.slice(0, 200)}`
  const code = path === '' ? codes.invalidEnvironment : codes.invalidConfig
  throw new CniCommandError(code, `IPAM plugin ${type} not found: ${where}`)
}

async function newestOf(
  file: string,
  env: Environment,
  { version, values }: Config,
): Promise<string | undefined> {
  const { value } = await start(file, { ...env, CNI_COMMAND: 'VERSION' }, values)
  const known = Array.isArray(value?.supportedVersions) ? value.supportedVersions : []
  return versions.findLast(
    (offered) => isVersion(offered) && !isAtLeast(offered, version) && known.includes(offered),
  )
}

interface PluginOutput {
  readonly status: number | null
  readonly value: Readonly<Record<string, unknown>> | undefined
  readonly log: string
}

function pluginError(type: string, { value, status, log }: PluginOutput): CniCommandError {
  const number = typeof value?.code === 'number' ? value.code : codes.tryAgain
  const own = [value?.msg, value?.details].filter((part) => typeof part === 'string' && part !== '')
  const words = own.join(': ') || log.trim().slice(0, 500) || `exited with status ${status}`
  return new CniCommandError(number, `IPAM plugin ${type}: ${words}`)
}

function start(file: string, env: Environment, values: Config['values']): Promise<PluginOutput> {
  return new Promise((resolve, reject) => {
    const child = spawn(file, [], { env, timeout: limits.runMs, killSignal: 'SIGKILL' })
    const texts = { out: '', log: '' }
    const collect = (key: keyof typeof texts) => (part: Buffer) => {
      texts[key] += part
      if (texts[key].length > limits.outputSizeMax) child.kill('SIGKILL')
    }
    child.stdout.on('data', collect('out'))
    child.stderr.on('data', collect('log'))
    // A plugin may exit without reading its input. Its output and exit status determine the result.
    child.stdin.on('error', () => undefined)
    child.on('error', (error) => {
      reject(new CniCommandError(codes.io, `${file}: ${error.message}`, { cause: error }))
    })
    child.on('close', (status) => resolve({ status, value: tryParse(texts.out), log: texts.log }))
    child.stdin.end(JSON.stringify(values))
  })
}

function tryParse(text: string): PluginOutput['value'] {
  try {
    const value: unknown = JSON.parse(text)
    return isRecord(value) ? value : undefined
  } catch {
    return undefined
  }
}
