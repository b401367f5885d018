/**
 * Whether this host needs the DNS forwarder. A container keeps the DNS servers with which it has started, so the
 * forwarder outlasts the setting: until dockerd has restarted without it, and the containers from before have stopped.
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import type { Settings } from '../../../agent/settings.ts'
import type { DaemonDns } from '../../../driver/engine/daemon-dns.ts'
import { errorMessage } from '../../../text/error.ts'
import { readIfExists, writeAtomic } from '../../../text/file.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'

/**
 * Returns the file that exists while the forwarder is needed. Its first line names the last run of dockerd with the
 * setting. The second has the servers of that run, if they are known.
 */
export function forwarderFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'dns-forwarder')
}

/** Follows the settings of dockerd. */
export class Choice {
  readonly #file: string
  readonly #warn: (what: string) => void
  /** The endpoints of the containers that may have the setting. Each start of a container has new ones. */
  #users: ReadonlySet<string> | undefined
  /** The last run of dockerd with the setting, or undefined if the forwarder is not needed. */
  #instance: string | undefined
  /** The servers with which that run has started. Empty if its file was edited before an agent read it. */
  #inForce = ''
  #isLoaded = false

  constructor(file: string, warn: (what: string) => void) {
    this.#file = file
    this.#warn = warn
  }

  /** Records the settings, and returns whether their servers are in force. An edit of another key leaves them so. */
  follow({ servers, instance, isInForce }: DaemonDns): boolean {
    if (!this.#isLoaded) this.#load()
    if (!servers.includes(dnsProxyAddress)) return isInForce
    if (instance === undefined) {
      this.#remember(this.#instance ?? '', this.#inForce)
      return isInForce
    }
    const known = instance === this.#instance ? this.#inForce : ''
    this.#remember(instance, isInForce ? servers.join() : known)
    return this.#inForce === servers.join()
  }

  /** `endpoints` are those of the running containers, or undefined while Docker has not listed them. */
  isNeeded(daemon: DaemonDns, endpoints: readonly string[] | undefined): boolean {
    const { instance } = daemon
    this.follow(daemon)
    if (this.#instance === undefined) return false
    if (endpoints === undefined) return true
    const mayHaveSetting = instance === undefined || instance === this.#instance
    const before = mayHaveSetting ? undefined : this.#users
    this.#users = new Set(endpoints.filter((one) => before?.has(one) ?? true))
    if (mayHaveSetting || this.#users.size > 0) return true
    rmSync(this.#file, { force: true })
    this.#instance = undefined
    this.#users = undefined
    return false
  }

  #load(): void {
    const [instance, inForce = ''] = readIfExists(this.#file)?.split('\n') ?? []
    this.#instance = instance
    this.#inForce = inForce
    this.#isLoaded = true
  }

  #remember(instance: string, inForce: string): void {
    if (instance === this.#instance && inForce === this.#inForce) return
    this.#instance = instance
    this.#inForce = inForce
    try {
      writeAtomic(this.#file, `${instance}\n${inForce}\n`, { mode: 0o644 })
    } catch (error) {
      // A full disk must not stop all lookups. The next agent needs the file only if the settings are edited.
      this.#warn(`cannot write ${this.#file}: ${errorMessage(error)}`)
    }
  }
}
