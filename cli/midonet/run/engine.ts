/** The engine that the user's `docker` command selects. A job can run only on the engine of the local agent. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { requestJson } from '../../json-request.ts'
import { CommandError } from '../error.ts'

/** The socket of Docker's default context. */
export const defaultSocket = '/var/run/docker.sock'

const timeoutMs = 60_000

/** The remedy if Docker's client selects another engine. */
export const localEngineAdvice =
  'unset DOCKER_HOST and DOCKER_CONTEXT, or run: docker context use default'

/** Returns the socket of the selected engine. @throws CommandError if it is not local */
export function selectedSocket(env: NodeJS.ProcessEnv = process.env): string {
  const host = env.DOCKER_HOST || (hasContext(env) ? hostOfContext() : `unix://${defaultSocket}`)
  if (host.startsWith('unix://')) return host.slice('unix://'.length) || defaultSocket
  throw new CommandError(
    `docker uses the engine at ${host}, but a job needs the engine on this agent's host; ${localEngineAdvice}`,
  )
}

/** Returns the path of the settings of Docker's client. */
export function clientConfigPath(env: NodeJS.ProcessEnv = process.env): string {
  return join(env.DOCKER_CONFIG || join(homedir(), '.docker'), 'config.json')
}

/** Starting Docker's client is slow, so it is asked only if a context may be selected. */
function hasContext(env: NodeJS.ProcessEnv): boolean {
  if (env.DOCKER_CONTEXT) return env.DOCKER_CONTEXT !== 'default'
  try {
    const config = readFileSync(clientConfigPath(env), 'utf8')
    return /"currentContext"\s*:\s*"(?!(default)?")/i.test(config)
  } catch (error) {
    // Only the client knows what it does with a file that cannot be read.
    return !hasCode(error, 'ENOENT')
  }
}

function hostOfContext(): string {
  try {
    const words = ['context', 'inspect', '--format', '{{.Endpoints.docker.Host}}']
    return execFileSync('docker', words, {
      encoding: 'utf8',
      stdio: 'pipe',
      timeout: timeoutMs,
    }).trim()
  } catch (error) {
    const reason = String(fieldsOf(error).stderr ?? '').trim() || errorMessage(error)
    throw new CommandError(`cannot read Docker's context: ${reason}; ${localEngineAdvice}`)
  }
}

/** The fields of Docker's objects that the command reads. */
interface Inspected {
  readonly networks: object
  readonly volumes: { readonly Options?: Readonly<Record<string, string>> | null }
  readonly images: { readonly Config?: { readonly Env?: readonly string[] | null } | null }
  readonly containers: {
    readonly Config?: { readonly Labels?: Readonly<Record<string, string>> | null }
    readonly State?: {
      readonly Running?: boolean
      readonly Health?: {
        readonly Status: string
        readonly Log?: readonly { Output: string }[] | null
      }
    }
  }
}

/** Returns an object of Docker's API, or undefined if it does not exist. @throws CommandError */
export async function inspect<Kind extends keyof Inspected>(
  socketPath: string,
  kind: Kind,
  name: string,
): Promise<Inspected[Kind] | undefined> {
  const suffix = kind === 'containers' || kind === 'images' ? '/json' : ''
  const path = `/${kind}/${encodeURIComponent(name)}${suffix}`
  const { status, value } = await requestJson({ socketPath, path, timeoutMs }).catch((error) => {
    throw new CommandError(
      `Docker is not responding at ${socketPath}: ${errorMessage(error)}; ${localEngineAdvice}`,
    )
  })
  if (status === 200) return value as Inspected[Kind]
  if (status === 404) return undefined
  throw new CommandError(`Docker cannot inspect ${name}: ${fieldsOf(value).message}`)
}
