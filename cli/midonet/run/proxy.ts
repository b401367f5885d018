/** The HTTP proxies in a job's environment. A list that allows one does not restrict the sites behind it. */
import { readFileSync, statSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import { hostAlias } from '../../../names/job.ts'
import { matchesEntry } from '../../../topology/policy/cover.ts'
import { parseEntry } from '../../../topology/policy/entry.ts'
import { isListable } from '../../../traffic/entries.ts'
import { errorMessage } from '../../../values/error.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { type DockerArguments, valuesOf } from './arguments.ts'
import { clientConfigPath, inspect } from './engine.ts'
import { warn } from './options.ts'

/** Returns the variables that name the proxies of some containers, by the entry of each proxy. */
export async function findProxies(
  socket: string,
  containers: readonly DockerArguments[],
): Promise<Map<string, string>> {
  try {
    const environments = await Promise.all(containers.map((given) => environmentOf(socket, given)))
    return new Map(environments.flatMap(proxiesIn))
  } catch (error) {
    warn(`warning: cannot check whether the job has an HTTP proxy: ${errorMessage(error)}`)
    return new Map()
  }
}

/** Warns of the proxies that some entries allow, and removes them from `proxies`. */
export function warnOfProxies(proxies: Map<string, string>, entries: readonly string[]): void {
  for (const [proxy, variable] of proxies) {
    const needed = parseEntry(proxy, 'egress')
    if (!entries.some((text) => matchesEntry(parseEntry(text, 'egress'), needed))) continue
    proxies.delete(proxy)
    warn(
      `warning: ${proxy} is the proxy of ${variable}, so the job can reach every site that it serves, and the ` +
        'report does not show them; restrict the sites in the proxy',
    )
  }
}

/** Returns the variables in the order of their precedence, the weakest first. */
async function environmentOf(socket: string, given: DockerArguments): Promise<readonly string[]> {
  const image = await inspect(socket, 'images', given.image)
  const config = fieldsOf(JSON.parse(readRegular(clientConfigPath()) || '{}'))
  const proxies = fieldsOf(config.proxies)
  const configured = Object.entries(fieldsOf(proxies[`unix://${socket}`] ?? proxies.default))
  return [
    ...(image?.Config?.Env ?? []),
    ...configured.flatMap(([key, url]) => {
      const name = key.replace(/Proxy$/, '_proxy')
      return [`${name}=${url}`, `${name.toUpperCase()}=${url}`]
    }),
    ...valuesOf(given, 'env-file').flatMap((path) => readRegular(path).split('\n')),
    ...valuesOf(given, 'env'),
  ]
}

/** Docker could not read a pipe a second time. */
function readRegular(path: string): string {
  return statSync(path, { throwIfNoEntry: false })?.isFile() ? readFileSync(path, 'utf8') : ''
}

/** Returns the entry and the variable of each proxy in the lines of an environment. */
export function proxiesIn(environment: readonly string[]): (readonly [string, string])[] {
  const values = new Map<string, string>()
  for (const line of environment) {
    const [, name, value] = /^(\w*?(?:https?|all|config)_proxy)(?:=(.*))?$/i.exec(line.trim()) ?? []
    if (name !== undefined) values.set(name, value ?? process.env[name] ?? '')
  }
  return [...values].flatMap(([name, value]) => {
    const text = value.includes('://') ? value : `http://${value}`
    if (!URL.canParse(text)) return []
    const { hostname, port, protocol } = new URL(text)
    const usual = { 'http:': 80, 'https:': 443 }[protocol] ?? 1080
    const own = Object.values(networkInterfaces()).flat()
    const isHost =
      hostname === hostAlias || own.some((at) => at?.address === hostname && !at.internal)
    return [hostname.toLowerCase().replace(/\.$/, ''), ...(isHost ? ['host'] : [])]
      .map((peer) => [`${peer}:${port || usual}`, name] as const)
      .filter(([entry]) => isListable(entry, 'egress'))
  })
}
