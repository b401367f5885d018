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

/** Returns the file that exists while the forwarder is needed. It names the last run of dockerd with the setting. */
export function forwarderFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'dns-forwarder')
}

/** Follows the settings of dockerd. */
export class Choice {
  readonly #file: string
  readonly #warn: (what: string) => void
  /** The endpoints of the containers that may have the setting. Each start of a container has new ones. */
  #users: ReadonlySet<string> | undefined
  /** The content of the file, or undefined if the forwarder is not needed. */
  #instance: string | undefined
  #isLoaded = false

  constructor(file: string, warn: (what: string) => void) {
    this.#file = file
    this.#warn = warn
  }

  /** `endpoints` are those of the running containers, or undefined while Docker has not listed them. */
  isNeeded({ servers, instance }: DaemonDns, endpoints: readonly string[] | undefined): boolean {
    if (!this.#isLoaded) this.#instance = readIfExists(this.#file)
    this.#isLoaded = true
    if (servers.includes(dnsProxyAddress)) this.#remember(instance ?? this.#instance ?? '')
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

  #remember(instance: string): void {
    if (instance === this.#instance) return
    this.#instance = instance
    try {
      writeAtomic(this.#file, instance, { mode: 0o644 })
    } catch (error) {
      // A full disk must not stop all lookups. The next agent needs the file only if the setting is removed.
      this.#warn(`cannot write ${this.#file}: ${errorMessage(error)}`)
    }
  }
}
