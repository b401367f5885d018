/**
 * The definitions of Podman's networks, which its database lacks. Podman does not pass their directory. Of all
 * directories that its arguments and configuration files name, the right one has the id of the network being set up.
 */
import { existsSync, readdirSync } from 'node:fs'
import { readIfExists } from '../../../files/file.ts'
import { fieldsOf } from '../../../values/fields.ts'
import type { Environment } from '../input.ts'

type Values = Readonly<Record<string, unknown>>

const flag = '--network-config-dir'
const setting = /^\s*(?:network\.)?network_config_dir\s*=\s*["']([^"']+)["']/gm

/** Returns a function that reads a network. It returns undefined for Podman's built-in bridge or an unknown one. */
export function findNetworks(
  own: Values,
  args: readonly string[],
  env: Environment,
): (name: string) => Values | undefined {
  const read = (folder: string, name: unknown) => {
    const text = readIfExists(`${folder}/${name}.json`)
    return text === undefined ? undefined : fieldsOf(JSON.parse(text))
  }
  const folder = foldersOf(args, env).find((folder) => read(folder, own.name)?.id === own.id)
  return (name) => (folder === undefined ? undefined : read(folder, name))
}

function foldersOf(args: readonly string[], env: Environment): readonly string[] {
  const given = args.flatMap((arg, at) => {
    if (args[at - 1] === flag) return arg
    return arg.startsWith(`${flag}=`) ? arg.slice(flag.length + 1) : []
  })
  const configured = configFilesOf(env).flatMap((file) =>
    [...(readIfExists(file) ?? '').matchAll(setting)].flatMap(([, folder]) => folder ?? []),
  )
  return [...given, ...configured, '/etc/containers/networks']
}

function configFilesOf(env: Environment): readonly string[] {
  const home = env.XDG_CONFIG_HOME || `${env.HOME || '/root'}/.config`
  const standard = [home, '/etc', '/usr/share'].flatMap((base) => {
    const dropIns = ['containers.conf.d', 'containers.rootful.conf.d']
      .map((name) => `${base}/containers/${name}`)
      .filter((folder) => existsSync(folder))
      .flatMap((folder) => readdirSync(folder).map((name) => `${folder}/${name}`))
    return [
      ...dropIns.filter((file) => file.endsWith('.conf')),
      `${base}/containers/containers.conf`,
    ]
  })
  const named = [env.CONTAINERS_CONF_OVERRIDE, env.CONTAINERS_CONF].flatMap((file) => file || [])
  return [...named, ...standard]
}
