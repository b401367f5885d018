/** Everything that tests download, by name, and its folder in the cache. */

import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { PackagingError } from '../../packaging/error.ts'
import { cache } from '../../packaging/project.ts'
import type { Release } from '../compat/releases.ts'
import type { Series } from './kernel.ts'
import type { packageSets } from './packages.ts'

/** Debian 12, 13 and unstable. Only the long run follows unstable. */
export type Suite = 'bookworm' | 'trixie' | 'sid'

/** Roots whose packages are only unpacked. */
export const unpackedRoots = {
  arm64: [
    'docker.io',
    'linux-image-arm64',
    'base-files',
    'base-passwd',
    'dash',
    'diffutils',
    'dpkg',
    'findutils',
    'grep',
    'hostname',
    'init-system-helpers',
    'iproute2',
    'iptables',
    'libc-bin',
    'libstdc++6',
    'mount',
    'netbase',
    'nftables',
    'passwd',
    'sed',
    'util-linux',
  ],
  docker: ['docker.io', 'docker-cli', 'docker-compose', 'iptables', 'ca-certificates'],
  etcd: ['etcd-server', 'etcd-client'],
  frr: ['frr'],
  firewall: ['nftables', 'iptables'],
  firewalld: ['firewalld', 'dbus', 'python3', 'nftables', 'iptables'],
  podman: ['podman', 'netavark', 'aardvark-dns', 'runc', 'nftables', 'iproute2'],
} as const

/** Roots whose packages are installed. */
export const installedRoots = {
  bare: ['ca-certificates'],
  systemd: ['ca-certificates', 'systemd-sysv'],
  openstack: [
    'crudini',
    'iproute2',
    'mariadb-server',
    'neutron-api',
    'neutron-rpc-server',
    'openssl',
    'procps',
    'python3-nova',
    'python3-octavia',
    'python3-openstackclient',
    'python3-pymysql',
  ],
} as const

/** Only Debian 12's OpenStack runs OpenStack's own tests. */
const tempestPackages = ['python3-tempest', 'neutron-tempest-plugin', 'python3-pytest']

/**
 * Packages of conda-forge. The program of `conda-NAME` is in the download's folder `bin`. The folder is renamed
 * after the installation, so a program must not depend on its prefix.
 */
export const condaPackages = {
  'conda-cares': ['c-ares=1.34.8'],
  'conda-clients': [
    'curl=8.23.0',
    'go-nocgo=1.26.3',
    'nodejs=26.10.0',
    'openjdk=25.0.2',
    'openssl=3.6.5',
    'python=3.15.1',
  ],
  'conda-compose': ['docker-compose=5.5.1'],
  'conda-nomad': ['nomad=1.11.3'],
  'conda-traefik': ['traefik=3.7.1'],
} as const

type RootKind = keyof typeof unpackedRoots | keyof typeof installedRoots

/** A download that is a folder in the cache. `plugin-COMMIT` is the managed plugin of a release. */
export type Cached =
  | keyof typeof condaPackages
  | `${RootKind}-${Suite}`
  | 'podman-experimental'
  | 'bundled-etcd'
  | 'arm64-bookworm'
  | `linux-${Series}`
  | `plugin-${Release}`

/** `plugin` is the managed plugin of this tree; building it downloads Node and npm packages. */
export type Download = Cached | keyof typeof packageSets | 'plugin'

/** The packages of a root or of a conda-forge download; empty for other downloads. */
export function packagesOf(name: Cached): readonly string[] {
  if (name in condaPackages) return condaPackages[name as keyof typeof condaPackages]
  const roots: Readonly<Record<string, readonly string[]>> = { ...unpackedRoots, ...installedRoots }
  const packages = roots[name.slice(0, name.indexOf('-'))] ?? []
  return name === 'openstack-bookworm' ? [...packages, ...tempestPackages] : packages
}

/** The folder of a download, which may not exist yet. A changed package list gives a new folder. */
export function cachePathOf(name: Cached): string {
  const digest = createHash('sha256').update(packagesOf(name).join()).digest('hex')
  return join(cache, `${name}.${digest.slice(0, 8)}`)
}

/** The folder of a download that the job names in its `needs`. @throws PackagingError */
export function downloaded(name: Cached): string {
  const path = cachePathOf(name)
  if (existsSync(path)) return path
  throw new PackagingError(
    'MISSING',
    `${name} is not downloaded; add it to the needs of the job, and run the job by npm test`,
  )
}

/** Returns the path of a program in the plugin of a release: the agent, or the command `midonet`. */
export function releasedProgram(release: Release, name: 'main' | 'cli' = 'main'): string {
  return `${downloaded(`plugin-${release}`)}/rootfs/opt/midonet/build/${name}.js`
}
