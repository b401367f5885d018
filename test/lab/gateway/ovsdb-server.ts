/** The database of a VTEP without a data plane: Debian's ovsdb-server with the `hardware_vtep` schema. */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { waitFor } from '../../wait.ts'
import { env } from '../hosts.ts'

export const ovsShare = '/usr/share/openvswitch'

export interface OvsdbOptions {
  /** The value of `--remote`: an address to listen on or to connect to. */
  readonly remote: string
  readonly tunnelIp: string
  readonly namespace?: string
  /** Additional arguments for the server. */
  readonly words?: readonly string[]
  /** True for the schema from before 2016, which lacks `replication_mode`. */
  readonly isOld?: boolean
}

/** A server whose switch br0 has the ports swp1 and swp2. */
export class OvsdbServer {
  readonly #dir = mkdtempSync(join(tmpdir(), 'midonet-ovsdb-'))
  readonly #env = {
    ...env,
    OVS_RUNDIR: this.#dir,
    OVS_LOGDIR: this.#dir,
    OVS_SYSCONFDIR: this.#dir,
  }
  readonly #options: OvsdbOptions
  readonly #daemons: ChildProcess[] = []

  constructor(options: OvsdbOptions) {
    this.#options = options
  }

  /** Starts the server with empty databases. */
  async start(): Promise<this> {
    const { remote, tunnelIp, words = [], isOld } = this.#options
    const schema = JSON.parse(readFileSync(`${ovsShare}/vtep.ovsschema`, 'utf8'))
    if (isOld) delete schema.tables.Logical_Switch.columns.replication_mode
    writeFileSync(`${this.#dir}/schema`, JSON.stringify(schema))
    await this.sh(`rm -f *.db db.sock; ovsdb-tool create vtep.db schema
ovsdb-tool create conf.db ${ovsShare}/vswitch.ovsschema`)
    const socket = `${this.#dir}/db.sock`
    this.daemon(
      'ovsdb-server',
      `--remote=punix:${socket}`,
      `--remote=${remote}`,
      ...words,
      'conf.db',
      'vtep.db',
    )
    await waitFor('the socket of ovsdb-server', () => existsSync(socket), true)
    await this.sh(`vtep-ctl add-ps br0 -- add-port br0 swp1 -- add-port br0 swp2 \
-- set Physical_Switch br0 tunnel_ips=${tunnelIp}`)
    return this
  }

  /** Runs a script in which the Open vSwitch tools use this server. It rejects if the script fails. */
  async sh(script: string): Promise<string> {
    const options = { env: this.#env, cwd: this.#dir, maxBuffer: 1 << 26 }
    return (
      await promisify(execFile)('env', this.#inside('sh', '-ec', script), options)
    ).stdout.trim()
  }

  /** Starts a process that ends with the server. */
  daemon(...words: readonly string[]): void {
    this.#daemons.push(
      spawn('env', this.#inside(...words), { env: this.#env, cwd: this.#dir, stdio: 'ignore' }),
    )
  }

  async stop(): Promise<void> {
    for (const child of this.#daemons.splice(0).reverse())
      if (child.kill('SIGKILL')) await once(child, 'exit')
  }

  async close(): Promise<void> {
    await this.stop()
    rmSync(this.#dir, { recursive: true, force: true })
  }

  #inside(...words: readonly string[]): string[] {
    const { namespace } = this.#options
    return [...(namespace === undefined ? [] : ['ip', 'netns', 'exec', namespace]), ...words]
  }
}
