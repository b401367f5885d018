/** Signed apt archives on the loopback address, and build hosts whose apt knows some of them. */
import { execFile, execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { packDeb, writeFiles } from '../../../packaging/dpkg.ts'
import { nativeTarget } from '../../../packaging/target.ts'

const architecture = nativeTarget().name

/** One release in an archive. It has the package etcd-server, whose program is a stand-in. */
export interface Release {
  readonly path: string
  readonly suite: string
  readonly origin: string
  readonly label?: string
  readonly version?: string
}

/** The outcome of a command, with its error output after its other output. */
export interface Outcome {
  readonly isOk: boolean
  readonly output: string
}

/** Runs a program on a build host. */
export type BuildHost = (words: readonly string[], env?: NodeJS.ProcessEnv) => Promise<Outcome>

/** The server of all archives. It is also the hosts' proxy, so it receives the requests for any address. */
export class MockArchives {
  readonly folder = mkdtempSync(join(tmpdir(), 'midonet-archives-'))
  readonly keyring = join(this.folder, 'keyring.gpg')
  /** The requested URLs since the last host was created. */
  requests: string[] = []
  readonly #server = createServer(({ url = '' }, response) => {
    this.requests.push(url)
    const file = join(this.folder, 'www', decodeURIComponent(url.replace('http://', '')))
    const content = existsSync(file) ? readFileSync(file) : undefined
    response.writeHead(content ? 200 : 404, { 'content-length': content?.length ?? 0 }).end(content)
  })

  async start(releases: readonly Release[]): Promise<void> {
    mkdirSync(join(this.folder, 'gpg'), { mode: 0o700 })
    this.#gpg('--passphrase', '', '--quick-generate-key', 'Archive', 'ed25519', 'sign')
    this.#gpg('--output', this.keyring, '--export')
    for (const release of releases) this.#publish(release)
    await once(this.#server.listen(0, '127.0.0.1'), 'listening')
  }

  close(): void {
    this.#server.close()
    execFileSync('gpgconf', ['--homedir', join(this.folder, 'gpg'), '--kill', 'gpg-agent'])
    rmSync(this.folder, { recursive: true })
  }

  /** Returns a host with these files in /etc/apt, after `apt-get update`. Its folder replaces `@` in them. */
  async host(files: Readonly<Record<string, string>>): Promise<BuildHost> {
    const etc = mkdtempSync(join(this.folder, 'host-'))
    const { port } = this.#server.address() as AddressInfo
    for (const name of ['lists/partial', 'apt.conf.d', 'sources.list.d', 'preferences.d'])
      mkdirSync(join(etc, name), { recursive: true })
    writeFiles(etc, {
      ...Object.fromEntries(
        Object.entries(files).map(([name, text]) => [name, text.replaceAll('@', etc)]),
      ),
      'trusted.gpg.d/archive.gpg': readFileSync(this.keyring),
      root: `Dir::Etc "${etc}"; Dir::State::lists "${etc}/lists"; Dir::Cache "${etc}/cache";
        APT::Sandbox::User "root"; Acquire::http::Proxy "http://127.0.0.1:${port}";`,
    })
    const base = {
      PATH: process.env.PATH,
      APT_CONFIG: join(etc, 'root'),
      DEBIAN_KEYRING: this.keyring,
    }
    const host: BuildHost = ([program = '', ...words], env) =>
      new Promise((resolve) =>
        execFile(program, words, { env: { ...base, ...env } }, (error, stdout, stderr) =>
          resolve({ isOk: error === null, output: stdout + stderr }),
        ),
      )
    const { isOk, output } = await host(['apt-get', 'update', '--error-on=any'])
    if (!isOk) throw new Error(output)
    this.requests = []
    return host
  }

  #publish({ path, suite, origin, label = origin, version = '3.5.99-1' }: Release): void {
    const top = join(this.folder, 'www', path)
    const root = mkdtempSync(join(this.folder, 'package-'))
    const control = `Package: etcd-server\nVersion: ${version}\nArchitecture: ${architecture}\n`
    writeFiles(root, {
      'DEBIAN/control': `${control}Maintainer: none\nDescription: none\n`,
      'usr/share/doc/etcd-server/copyright': `From ${path} ${suite}\n`,
    })
    cpSync('/usr/bin/true', join(root, 'usr/bin/etcd'))
    mkdirSync(top, { recursive: true })
    const deb = readFileSync(packDeb(root, join(top, `${suite}.deb`)))
    const hashOf = (content: string | Buffer) => createHash('sha256').update(content).digest('hex')
    const index = `${control}Filename: ${suite}.deb\nSize: ${deb.length}\nSHA256: ${hashOf(deb)}\n`
    const indexPath = `main/binary-${architecture}/Packages`
    const dists = join(top, 'dists', suite)
    writeFiles(dists, {
      [indexPath]: index,
      text: `Origin: ${origin}\nLabel: ${label}\nSuite: ${suite}\nCodename: ${suite}
Date: ${new Date(Date.now() - 60_000).toUTCString()}\nArchitectures: ${architecture}\nComponents: main
SHA256:\n ${hashOf(index)} ${index.length} ${indexPath}\n`,
    })
    this.#gpg('--output', join(dists, 'InRelease'), '--clearsign', join(dists, 'text'))
  }

  #gpg(...words: readonly string[]): void {
    execFileSync('gpg', ['--homedir', join(this.folder, 'gpg'), '--batch', '--quiet', ...words])
  }
}
