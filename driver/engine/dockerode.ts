/**
 * dockerode without the libraries for SSH and for image builds, which would take longer to load than the rest of it.
 * The agent uses a Unix socket, and builds nothing.
 */
import { createRequire, Module } from 'node:module'
import type Dockerode from 'dockerode'

const require = createRequire(import.meta.url)

/** Makes a module count as loaded, with no exports. */
function omit(path: string): void {
  require.cache[path] ??= Object.assign(new Module(path), { loaded: true })
}

const own = createRequire(require.resolve('dockerode'))
omit(own.resolve('./session'))
omit(own.resolve('tar-fs'))
omit(own.resolve('docker-modem/lib/ssh'))
const Client: typeof Dockerode = require('dockerode')

/** Returns a client. */
export function newDockerode(options: Dockerode.DockerOptions): Dockerode {
  return new Client(options)
}
